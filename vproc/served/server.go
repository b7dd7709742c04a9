package served

import (
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/wire"
)

// maxData is the bytes of the longest read or write.
const maxData = 128 << 10

// What is asked.
const (
	opRead = iota
	opWrite
	opTruncate
	opSync
	opStat
)

// question is followed by Size bytes if it is opWrite.
type question struct {
	Op     uint8
	Offset int64 // -1: that of the open file; of opTruncate the size
	Size   uint32
}

// answer is followed by Size bytes, unless it is of opWrite.
type answer struct{ Errno, Size uint32 }

// Encoded sizes in bytes.
const questionSize, answerSize = 13, 8

// readHead reads a question or an answer into v, through a buffer of its encoded size. Both end with the field Size.
// It reports whether the read succeeded and Size is at most limit.
func readHead(r io.Reader, buf []byte, limit int, v any) bool {
	_, err := wire.Format{HeadSize: len(buf), LengthAt: len(buf) - 4, LengthSize: 4, MaxBody: limit}.ReadHead(r, buf)
	return err == nil && wire.Decode(buf, v)
}

// attributes are the answer to opStat.
type attributes struct {
	Ino, Size, Blocks        uint64
	Atime, Mtime, Ctime      int64 // nanoseconds
	Mode, Nlink, User, Group uint32
}

// Serve answers questions about an open file until the socket ends. A Conn continues its interrupted exchange.
func Serve(fd int, conn io.ReadWriter) {
	var head [questionSize]byte
	journaled, _ := conn.(*Conn)
	for data := []byte(nil); ; journaled.begin(requestID{}) {
		var q question
		if !readHead(conn, head[:], maxData, &q) {
			return
		}
		if data = slices.Grow(data[:0], int(q.Size))[:q.Size]; q.Op == opWrite {
			if _, err := wire.ReadBody(conn, data, len(data)); err != nil {
				return
			}
		}
		b := journaled.written()
		if len(b) == 0 {
			b = q.reply(fd, data, journaled)
		}
		if _, err := conn.Write(b); err != nil {
			return
		}
	}
}

// reply executes a request and returns the encoded answer. c may be nil.
func (q question) reply(fd int, data []byte, c *Conn) []byte {
	var result []byte
	var err error
	if q.Op == opWrite && appends(fd) { // other processes may share the offset, which pwrite(2) would not advance
		q.Offset = -1
	}
	if c == nil || q.repeatable() {
		result, err = q.carryOut(fd, data)
	} else {
		result, err = c.executeOnce(q, fd)
	}
	b := wire.Append(nil, answer{uint32(sys.Errno(err)), uint32(len(result))})
	if q.Op != opWrite {
		b = append(b, result...)
	}
	return b
}

// repeatable reports whether executing a request twice has the same result as executing it once.
func (q question) repeatable() bool {
	if q.Op == opRead || q.Op == opWrite {
		return q.Offset >= 0
	}
	return q.Op != opSync // fsync(2) reports an error only once
}

func appends(fd int) bool {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	return err == nil && flags&unix.O_APPEND != 0
}

// carryOut returns what was read, written or found.
func (q question) carryOut(fd int, data []byte) ([]byte, error) {
	var n int
	var err error
	switch q.Op {
	case opRead:
		n, err = unix.Preadv2(fd, [][]byte{data}, q.Offset, 0)
	case opWrite:
		n, err = unix.Pwritev2(fd, [][]byte{data}, q.Offset, 0)
	case opTruncate:
		err = unix.Ftruncate(fd, q.Offset)
	case opSync:
		err = unix.Fsync(fd)
	case opStat:
		var st unix.Stat_t
		err = unix.Fstat(fd, &st)
		return wire.Append(nil, attributes{st.Ino, uint64(st.Size), uint64(st.Blocks), st.Atim.Nano(), st.Mtim.Nano(),
			st.Ctim.Nano(), st.Mode, uint32(st.Nlink), st.Uid, st.Gid}), err
	default:
		err = unix.ENOSYS
	}
	return data[:max(n, 0)], err
}
