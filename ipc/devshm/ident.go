package devshm

import (
	"cmp"
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
)

// A node ID is one of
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

// global returns the ID by which nodes name a file to each other. 0 and the root stay the same.
func (s *Server) global(node uint64) uint64 {
	if node <= fuse.Root {
		return node
	}
	return foreign(cmp.Or(homeOf(node), s.host.Self), node)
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
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &st); err != nil {
		return nil, err
	}
	at := func(t unix.StatxTimestamp) *Time { return &Time{Seconds: t.Sec, Nanos: int64(t.Nsec)} }
	a := &Attr{Node: node, Size: st.Size, Blocks: st.Blocks, Mode: uint32(st.Mode), Links: st.Nlink,
		Uid: st.Uid, Gid: st.Gid, Rdev: uint32(unix.Mkdev(st.Rdev_major, st.Rdev_minor)),
		Atime: at(st.Atime), Mtime: at(st.Mtime), Ctime: at(st.Ctime), Btime: at(st.Btime)}
	if a.endpoint() {
		var creator [1]byte
		_, _ = unix.Getxattr(pathOf(fd), mark, creator[:]) // the file of a service has none
		a.Creator = uint32(creator[0])
	}
	return a, nil
}

func (a *Attr) kind() uint32 { return a.GetMode() & unix.S_IFMT }

func (a *Attr) regular() bool { return a.kind() == unix.S_IFREG }

// inode returns the inode number that users see, which is the same on all nodes. The home has bits 25 to 31, so that
// the first 2^25 files created in a tmpfs have numbers that 32-bit programs accept.
func (s *Server) inode(node uint64) uint64 {
	if s.legacy || node == fuse.Root {
		return node
	}
	const low = 25
	number := node & (1<<inodeBits - 1)
	return number>>low<<32 | uint64(cmp.Or(homeOf(node), s.host.Self))<<low | number&(1<<low-1)
}

// forget is called when the kernel forgets a node.
func (s *Server) forget(node, lookups uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sizes, node)
	if s.held.forget(node, lookups) && s.nodes[s.inode(node)] == node {
		delete(s.nodes, s.inode(node))
	}
}

// attr converts attributes for the kernel, and remembers which file has the inode number.
func (s *Server) attr(a *Attr) fuse.Attr {
	inode := s.inode(a.GetNode())
	s.mu.Lock()
	s.nodes[inode], s.sizes[a.GetNode()] = a.GetNode(), a.GetSize()
	s.mu.Unlock()
	at := func(t *Time) time.Time { return time.Unix(t.GetSeconds(), t.GetNanos()) }
	return fuse.Attr{Ino: inode, Size: a.GetSize(), Blocks: a.GetBlocks(), Mode: a.GetMode(),
		Nlink: a.GetLinks(), UID: a.GetUid(), GID: a.GetGid(), Rdev: a.GetRdev(),
		Atime: at(a.GetAtime()), Mtime: at(a.GetMtime()), Ctime: at(a.GetCtime())}
}

func (a *Attr) statx(inode uint64) *unix.Statx_t {
	at := func(t *Time) unix.StatxTimestamp {
		return unix.StatxTimestamp{Sec: t.GetSeconds(), Nsec: uint32(t.GetNanos())}
	}
	x := &unix.Statx_t{Mask: unix.STATX_BASIC_STATS, Blksize: 4096, Ino: inode, Size: a.GetSize(),
		Blocks: a.GetBlocks(), Mode: uint16(a.GetMode()), Nlink: a.GetLinks(), Uid: a.GetUid(), Gid: a.GetGid(),
		Rdev_major: unix.Major(uint64(a.GetRdev())), Rdev_minor: unix.Minor(uint64(a.GetRdev())),
		Atime: at(a.GetAtime()), Mtime: at(a.GetMtime()), Ctime: at(a.GetCtime()), Btime: at(a.GetBtime())}
	if a.GetBtime() != nil { // an earlier release sends none
		x.Mask |= unix.STATX_BTIME
	}
	return x
}

func timeOf(t time.Time) *Time { return &Time{Seconds: t.Unix(), Nanos: int64(t.Nanosecond())} }
