package remote

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/wire"
)

const (
	// MaxStream is how many bytes a request reads or writes at most.
	MaxStream = 64 << 10
	// MaxDisk is that for a disk.
	MaxDisk = 1 << 20

	maxCalls  = 32
	writeTime = 30 * time.Second

	methodList = "ssi.devfs.Devices/List"
	streamOpen = "devfs.open"
)

type op uint8

// What a request asks for. The Arg of an answer is the result, or an error number below 0.
const (
	opHello   op = iota + 1 // data: Open; the answer's: Opened
	opRead                  // Size bytes, of a disk at the offset Arg
	opWrite                 // the data
	opControl               // data: Control; the answer's: what it has written
	opPoll                  // which of the events Arg there are; with flagWait, when there is one
	opFlush                 // a disk
	opTrim                  // Size bytes at Arg
	opAdmit                 // data: Open of one more user of a disk
	opCancel                // request ID is not to wait any longer; no answer of its own
	opClose
)

const (
	flagWait = 1 << iota // until it can be done
	flagSync             // the data is on the medium before the answer
)

// head begins a frame; Len bytes of data follow.
type head struct {
	ID        uint64
	Arg       int64
	Size, Len uint32
	Op        op
	Flags     uint8
}

const headLen = 26

func readHead(r io.Reader) (h head, err error) {
	var b [headLen]byte
	n, err := wire.Format{HeadSize: headLen, LengthAt: 20, LengthSize: 4, MaxBody: MaxDisk}.ReadHead(r, b[:])
	if err != nil {
		return h, err
	}
	be := binary.BigEndian
	h = head{be.Uint64(b[:]), int64(be.Uint64(b[8:])), be.Uint32(b[16:]), uint32(n), op(b[24]), b[25]}
	if h.Op == opRead && h.Size > MaxDisk {
		return h, fmt.Errorf("read request for %d bytes exceeds the limit of %d", h.Size, MaxDisk)
	}
	return h, nil
}

// sender writes the frames of many goroutines. After an error the stream is closed, which its reader notices.
type sender struct {
	net.Conn
	mu sync.Mutex
}

func (s *sender) send(h head, data []byte) {
	const copied = 8 << 10 // less is cheaper to copy than to write by itself
	be := binary.BigEndian
	b := be.AppendUint64(be.AppendUint64(make([]byte, 0, 64), h.ID), uint64(h.Arg))
	b = append(be.AppendUint32(be.AppendUint32(b, h.Size), uint32(len(data))), byte(h.Op), h.Flags)
	if len(data) <= copied {
		b, data = append(b, data...), nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.SetWriteDeadline(time.Now().Add(writeTime)) // else the write fails
	_, err := s.Write(b)
	if err == nil && data != nil {
		_, err = s.Write(data)
	}
	if err != nil {
		_ = s.Close()
	}
}

func encode(m proto.Message) []byte {
	b, _ := proto.Marshal(m) // only a text that is not UTF-8 fails, and no listing has such a name
	return b
}

// readHello reads the first frame of either side.
func readHello(r io.Reader, into proto.Message) error {
	h, err := readHead(r)
	if err != nil {
		return err
	}
	b, err := wire.ReadBody(r, nil, int(h.Len))
	if err != nil {
		return err
	}
	if h.Op != opHello {
		return fmt.Errorf("a stream begins with a frame of kind %d", h.Op)
	}
	return proto.Unmarshal(b, into)
}

// Buffers are for the data of disks. Those of more than 32 KiB, which the runtime gives pages of their own, are
// aligned as O_DIRECT needs it.
type Buffers struct{ small, large sync.Pool }

// Get returns one of n bytes, and what gives it back.
func (b *Buffers) Get(n int) (data []byte, put func()) {
	pool, size := &b.small, 128<<10
	if n > MaxDisk {
		return make([]byte, n), func() {}
	} else if n > size {
		pool, size = &b.large, MaxDisk
	}
	p, ok := pool.Get().(*[]byte)
	if !ok {
		p = new(make([]byte, size))
	}
	return (*p)[:n], func() { pool.Put(p) }
}
