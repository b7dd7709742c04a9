package nbd

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"

	"ssi/internal/sys"
)

const (
	maxRequests = 16
	maxData     = 32 << 20 // of a request: max_hw_sectors of the driver

	requestMagic, replyMagic = 0x25609513, 0x67446698

	opRead, opWrite, opDisconnect, opFlush, opTrim = 0, 1, 2, 3, 4
	flagFUA                                        = 1
)

// Disk is what a device stands for. Reads and writes are whole or fail.
type Disk interface {
	ReadAt(ctx context.Context, b []byte, offset int64) error
	WriteAt(ctx context.Context, b []byte, offset int64, sync bool) error
	Flush(ctx context.Context) error
	Trim(ctx context.Context, offset int64, length uint32) error
	// Buffer is memory for a request, and what gives it back.
	Buffer(n int) ([]byte, func())
}

type request struct {
	Magic     uint32
	Flags, Op uint16
	Cookie    uint64
	Offset    int64
	Length    uint32
}

// Serve answers requests until the device is disconnected, when it returns nil, or the socket ends. Once ctx has ended
// it answers none, so that they are for the next server.
func Serve(ctx context.Context, socket net.Conn, d Disk) error {
	var wg sync.WaitGroup
	var answering sync.Mutex
	defer wg.Wait()
	for turns := make(chan struct{}, maxRequests); ; {
		var r request
		if err := binary.Read(socket, binary.BigEndian, &r); err != nil {
			return err
		}
		size := 0
		if r.Op == opRead || r.Op == opWrite {
			size = int(r.Length)
		}
		if r.Magic != requestMagic || r.Op > opTrim || size > maxData {
			return fmt.Errorf("nbd: invalid request %+v", r)
		} else if r.Op == opDisconnect {
			return nil
		}
		turns <- struct{}{}
		data, put := d.Buffer(size)
		if r.Op == opWrite {
			if _, err := io.ReadFull(socket, data); err != nil {
				return err
			}
		}
		wg.Go(func() {
			defer func() { put(); <-turns }()
			err := r.do(ctx, d, data)
			be := binary.BigEndian
			reply := net.Buffers{be.AppendUint64(be.AppendUint32(be.AppendUint32(nil, replyMagic),
				uint32(sys.Errno(err))), r.Cookie)}
			if err == nil && r.Op == opRead {
				reply = append(reply, data)
			}
			answering.Lock()
			defer answering.Unlock()
			if ctx.Err() == nil {
				_, _ = reply.WriteTo(socket) // the reader notices
			}
		})
	}
}

func (r *request) do(ctx context.Context, d Disk, data []byte) error {
	switch r.Op {
	case opRead:
		return d.ReadAt(ctx, data, r.Offset)
	case opWrite:
		return d.WriteAt(ctx, data, r.Offset, r.Flags&flagFUA != 0)
	case opFlush:
		return d.Flush(ctx)
	}
	return d.Trim(ctx, r.Offset, r.Length)
}
