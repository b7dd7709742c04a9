package sys

import (
	"cmp"
	"encoding/binary"
	"io"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Of ioctl_userfaultfd(2).
const (
	uffdAPI, uffdRegister      = 0xc018aa3f, 0xc020aa00
	uffdVersion                = 0xaa
	uffdMissing, uffdProtected = 1, 2
	uffdAsynchronous           = 1 << 15 // UFFD_FEATURE_WP_ASYNC, Linux 6.7
	// UserModeOnly is the flag of userfaultfd(2) that needs no privilege.
	UserModeOnly = 1
)

func uffdCall(fd int, request uintptr, words ...uint64) error {
	arg, _ := binary.Append(nil, binary.NativeEndian, words) // their size is fixed
	_, err := Ioctl(fd, request, arg)
	return err
}

// NoteWrites prepares a new userfaultfd for Watch.
func NoteWrites(fd int) error { return uffdCall(fd, uffdAPI, uffdVersion, uffdAsynchronous, 0) }

// Watch has the kernel note which pages between two addresses are written to, until the userfaultfd is closed. Their
// process never waits for that. See WrittenPages.
func Watch(fd int, start, end uint64) error {
	return uffdCall(fd, uffdRegister, start, end-start, uffdProtected, 0)
}

// HoldMemory keeps the memory of a process until release is called, so that neither execve(2) nor its end waits for
// the kernel to free it. A read of its proc_pid_mem(5) at an address does that, into a page that is not there yet.
func HoldMemory(memory io.ReaderAt, at uint64) (release func(), err error) {
	uffd, _, e := unix.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK, 0, 0)
	if e != 0 {
		return nil, e
	}
	fd := int(uffd)
	page, err := unix.Mmap(-1, 0, unix.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err = cmp.Or(err, uffdCall(fd, uffdAPI, uffdVersion, 0, 0), uffdCall(fd, uffdRegister,
		uint64(uintptr(unsafe.Pointer(unsafe.SliceData(page)))), uint64(len(page)), uffdMissing, 0)); err != nil {
		_, _ = unix.Close(fd), unix.Munmap(page)
		return nil, err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = memory.ReadAt(page[:1], int64(at))
	}()
	const patience = 100 // milliseconds; it is only slower if the read has not begun
	_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, patience)
	return func() {
		_ = unix.Close(fd)
		<-done
		_ = unix.Munmap(page)
	}, nil
}
