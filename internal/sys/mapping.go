package sys

import (
	"iter"
	"math"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"
)

// PROCMAP_QUERY, and some of its flags.
const (
	procmapQuery                          = 3<<30 | unsafe.Sizeof(mappingQuery{})<<16 | 'f'<<8 | 17
	queryWritable, queryOrNext, queryFile = 0x02, 0x10, 0x20
)

// mappingQuery is struct procmap_query of linux/fs.h.
type mappingQuery struct {
	size, flags, addr             uint64
	start, end, vmaFlags          uint64
	pageSize, offset, inode       uint64
	major, minor, nameSize, idLen uint32
	name, id                      uint64
}

// WritableMapping is the end of the mapping that holds addr, in the process whose
// open /proc/PID/maps is fd, if that process may write to it: PROCMAP_QUERY of
// proc_pid_maps(5), from Linux 6.11 on. ENOENT: there is none.
func WritableMapping(fd int, addr uint64) (end uint64, err error) {
	q := mappingQuery{size: uint64(unsafe.Sizeof(mappingQuery{})), flags: queryWritable, addr: addr}
	if err := retryIoctl(fd, procmapQuery, unsafe.Pointer(&q)); err != nil {
		return 0, err
	}
	return q.end, nil
}

// FileID is a file as proc_pid_maps(5) tells of it.
type FileID struct{ Device, Inode uint64 }

// Mapping is one of a file in a process.
type Mapping struct {
	Start, End, Offset uint64
	File               FileID
}

// NextMapping is the first mapping of a file that ends above addr; else it is as WritableMapping.
func NextMapping(fd int, addr uint64) (Mapping, error) {
	q := mappingQuery{size: uint64(unsafe.Sizeof(mappingQuery{})), flags: queryOrNext | queryFile, addr: addr}
	err := retryIoctl(fd, procmapQuery, unsafe.Pointer(&q))
	return Mapping{q.start, q.end, q.offset, FileID{unix.Mkdev(q.major, q.minor), q.inode}}, err
}

// Mappings is those of files in a process that end above an address, in order.
func Mappings(pid int, from uint64) iter.Seq[Mapping] {
	return func(yield func(Mapping) bool) {
		maps, err := unix.Open("/proc/"+strconv.Itoa(pid)+"/maps", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil { // it has ended
			return
		}
		defer func() { _ = unix.Close(maps) }()
		for m, err := NextMapping(maps, from); err == nil && yield(m); {
			m, err = NextMapping(maps, m.End)
		}
	}
}

// MappingAt is the one of a file that has an address.
func MappingAt(pid int, at uint64) (Mapping, bool) {
	for m := range Mappings(pid, at) {
		return m, m.Start <= at
	}
	return Mapping{}, false
}

// WakeFutex wakes all who wait for the word at an offset of a file: futex(2). If its page is missing, the kernel reads
// it, or makes one of zeros.
func WakeFutex(fd int, offset uint64) error {
	const wake = 1 // FUTEX_WAKE
	within := offset % uffdPage
	page, err := unix.Mmap(fd, int64(offset-within), uffdPage, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	_, _, e := unix.Syscall(unix.SYS_FUTEX, uintptr(unsafe.Pointer(&page[within])), wake, math.MaxInt32)
	if err = unix.Munmap(page); e != 0 {
		return e
	}
	return err
}

// Anchor attaches a segment of System V of so many bytes (shmat(2)), and keeps its first page only: that counts as an
// attachment, and takes no room. No child inherits it.
func Anchor(identifier int32, size uint64) (Mapping, error) {
	at, _, e := unix.Syscall(unix.SYS_SHMAT, uintptr(identifier), 0, unix.SHM_RDONLY)
	if e != 0 {
		return Mapping{}, e
	}
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, at, uintptr(size), unix.MADV_DONTFORK) // the range is mapped
	if size > uffdPage {
		if _, _, e = unix.Syscall(unix.SYS_MUNMAP, at+uffdPage, uintptr(size-uffdPage), 0); e != 0 { // huge pages
			Unanchor(Mapping{Start: uint64(at)})
			return Mapping{}, e
		}
	}
	return Mapping{Start: uint64(at), End: uint64(at) + uffdPage}, nil
}

// Unanchor detaches it.
func Unanchor(m Mapping) { _, _, _ = unix.Syscall(unix.SYS_SHMDT, uintptr(m.Start), 0, 0) }
