package served

import (
	"encoding/binary"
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

// attributes are the answer to opStat.
type attributes struct {
	Ino, Size, Blocks        uint64
	Atime, Mtime, Ctime      int64 // nanoseconds
	Mode, Nlink, User, Group uint32
}

// Serve answers questions about an open file until the socket ends.
func Serve(fd int, conn io.ReadWriter) {
	for data := []byte(nil); ; {
		var q question
		if binary.Read(conn, binary.BigEndian, &q) != nil || q.Size > maxData {
			return
		}
		if data = slices.Grow(data[:0], int(q.Size))[:q.Size]; q.Op == opWrite {
			if _, err := io.ReadFull(conn, data); err != nil {
				return
			}
		}
		result, err := q.carryOut(fd, data)
		b := wire.Append(nil, answer{uint32(sys.Errno(err)), uint32(len(result))})
		if q.Op != opWrite {
			b = append(b, result...)
		}
		if _, err := conn.Write(b); err != nil {
			return
		}
	}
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
