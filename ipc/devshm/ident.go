package devshm

import (
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
)

// A node ID, which is also the inode number that users see, is one of
//
//	0 | generation 32 bits | inode 31      a file of this node's tmpfs: all of its handle (open_by_handle_at(2))
//	1 | home 7 | generation 25 | inode 31  a file of another node, and how nodes name files to each other
const (
	inodeBits  = 31
	homeShift  = 56
	foreignBit = 1 << 63
)

// homeOf is the node in an ID; 0 if it has none.
func homeOf(node uint64) id.Node {
	if node&foreignBit == 0 {
		return 0
	}
	return id.Node(node &^ foreignBit >> homeShift)
}

// foreign is what other nodes call a file of its home.
func foreign(home id.Node, node uint64) uint64 {
	return foreignBit | uint64(home)<<homeShift | node&(1<<homeShift-1)
}

// A handle of tmpfs is the generation, and the inode number in two halves: shmem_encode_fh in mm/shmem.c.
const handleType, handleSize = 1, 12

// nodeOf is the ID of an open file of the tmpfs.
func nodeOf(fd int) (uint64, error) {
	h, _, err := unix.NameToHandleAt(fd, "", unix.AT_EMPTY_PATH)
	if err != nil {
		return 0, err
	}
	b := h.Bytes()
	if h.Type() != handleType || len(b) != handleSize {
		return 0, unix.EXDEV
	}
	inode := uint64(binary.NativeEndian.Uint32(b[4:])) | uint64(binary.NativeEndian.Uint32(b[8:]))<<32
	if inode >= 1<<inodeBits {
		return 0, unix.EOVERFLOW
	}
	return uint64(binary.NativeEndian.Uint32(b))<<inodeBits | inode, nil
}

func handleOf(node uint64) unix.FileHandle {
	var b [handleSize]byte
	binary.NativeEndian.PutUint32(b[:], uint32(node>>inodeBits))
	binary.NativeEndian.PutUint32(b[4:], uint32(node&(1<<inodeBits-1)))
	return unix.NewFileHandle(handleType, b[:])
}

// describe is the attributes of an open file.
func describe(fd int, node uint64) (*Attr, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, err
	}
	at := func(t unix.Timespec) *Time { return &Time{Seconds: t.Sec, Nanos: t.Nsec} }
	return &Attr{Node: node, Size: uint64(st.Size), Blocks: uint64(st.Blocks), Mode: st.Mode, Links: uint32(st.Nlink),
		Uid: st.Uid, Gid: st.Gid, Rdev: uint32(st.Rdev),
		Atime: at(st.Atim), Mtime: at(st.Mtim), Ctime: at(st.Ctim)}, nil
}

func (a *Attr) regular() bool { return a.GetMode()&unix.S_IFMT == unix.S_IFREG }

func (a *Attr) fuse() fuse.Attr {
	at := func(t *Time) time.Time { return time.Unix(t.GetSeconds(), t.GetNanos()) }
	return fuse.Attr{Ino: a.GetNode(), Size: a.GetSize(), Blocks: a.GetBlocks(), Mode: a.GetMode(),
		Nlink: a.GetLinks(), UID: a.GetUid(), GID: a.GetGid(), Rdev: a.GetRdev(),
		Atime: at(a.GetAtime()), Mtime: at(a.GetMtime()), Ctime: at(a.GetCtime())}
}

func timeOf(t time.Time) *Time { return &Time{Seconds: t.Unix(), Nanos: int64(t.Nanosecond())} }
