package sys

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Of ioctl_userfaultfd(2).
const (
	uffdAPI, uffdRegister, uffdWake    = 0xc018aa3f, 0xc020aa00, 0x8010aa02
	uffdCopy, uffdZeropage             = 0xc028aa03, 0xc020aa04
	uffdContinue, uffdPoison           = 0xc020aa07, 0xc020aa08
	uffdProtect, uffdMinor             = 0xc018aa06, 4
	uffdVersion                        = 0xaa
	uffdMissing, uffdProtected         = 1, 2
	uffdEvents                         = 1<<1 | 1<<2 | 1<<3 | 1<<6 // UFFD_FEATURE_EVENT_FORK, REMAP, REMOVE, UNMAP
	uffdPoisons                        = 1 << 14                   // UFFD_FEATURE_POISON, Linux 6.6
	uffdAsynchronous                   = 1 << 15                   // UFFD_FEATURE_WP_ASYNC, Linux 6.7
	uffdPage, uffdLowest, uffdLastPage = 4096, 1 << 16, 1<<47 - 2*uffdPage
	// UserModeOnly is the flag of userfaultfd(2) that needs no privilege.
	UserModeOnly = 1
	// NewUserfault is the request by which /dev/userfaultfd makes one, whoever asks: USERFAULTFD_IOC_NEW.
	NewUserfault = 0xaa00
	// FaultWrites is the flag of an EventFault by a write.
	FaultWrites = 1
)

// UserfaultMessage is struct uffd_msg.
type UserfaultMessage struct {
	Event byte
	_     [7]byte
	Args  [3]uint64
}

// Its events, and their arguments.
const (
	EventFault  = 0x12 // flags, address, thread
	EventFork   = 0x13 // the userfaultfd of the child
	EventRemap  = 0x14 // from, to, bytes
	EventRemove = 0x15 // start, end
	EventUnmap  = 0x16 // the same
)

// uffdCall leaves what the kernel answers in the words.
func uffdCall(fd int, request uintptr, words ...uint64) error {
	_, err := resultOfIoctl(fd, request, unsafe.Pointer(&words[0]))
	return err
}

// NoteWrites prepares a new userfaultfd for Watch.
func NoteWrites(fd int) error { return uffdCall(fd, uffdAPI, uffdVersion, uffdAsynchronous, 0) }

// Watch has the kernel note which pages between two addresses are written to, until the userfaultfd is closed. Their
// process never waits for that. See WrittenPages.
func Watch(fd int, start, end uint64) error {
	return uffdCall(fd, uffdRegister, start, end-start, uffdProtected, 0)
}

// Userfault is a userfaultfd(2) by which missing pages are given to a process. While that changes its areas, and until
// the event of that was read, its methods fail with EAGAIN; when the memory is gone, with ESRCH.
type Userfault int

func ownUserfault() (Userfault, error) {
	fd, _, e := unix.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK, 0, 0)
	if e != 0 {
		return -1, e
	}
	return Userfault(fd), nil
}

// ServesFaults says why this process cannot use a Userfault, as in a user namespace.
func ServesFaults() error {
	u, err := ownUserfault()
	if err != nil {
		return err
	}
	return cmp.Or(u.Begin(), unix.Close(int(u)))
}

// Begin prepares a new one, which is to tell of all events.
func (u Userfault) Begin() error {
	return uffdCall(int(u), uffdAPI, uffdVersion, uffdEvents|uffdPoisons, 0)
}

// Register has all who touch a missing page between two addresses wait. When the file is closed they get zeros.
func (u Userfault) Register(start, end uint64) error {
	return uffdCall(int(u), uffdRegister, start, end-start, uffdMissing, 0)
}

// Next reads a message.
func (u Userfault) Next() (m UserfaultMessage, err error) {
	var b [unsafe.Sizeof(m)]byte
	if _, err = unix.Read(int(u), b[:]); err == nil {
		_, err = binary.Decode(b[:], binary.NativeEndian, &m)
	}
	return m, err
}

// Copy gives it pages, and returns how many bytes of them. That is an error only if it is none.
func (u Userfault) Copy(to uint64, pages []byte) (int, error) {
	var pin runtime.Pinner
	defer pin.Unpin()
	pin.Pin(&pages[0])
	arg := []uint64{to, uint64(uintptr(unsafe.Pointer(&pages[0]))), uint64(len(pages)), 0, 0}
	if err := uffdCall(int(u), uffdCopy, arg...); int64(arg[4]) <= 0 {
		return 0, err
	}
	return int(arg[4]), nil
}

// Zero gives it a page of zeros.
func (u Userfault) Zero(at uint64) error { return uffdCall(int(u), uffdZeropage, at, uffdPage, 0, 0) }

// Poison gives it a page by which it gets SIGBUS.
func (u Userfault) Poison(at uint64) error { return uffdCall(int(u), uffdPoison, at, uffdPage, 0, 0) }

// Wake has who waits for a page touch it again.
func (u Userfault) Wake(at uint64) error { return uffdCall(int(u), uffdWake, at, uffdPage) }

// WakeAll is Wake for all pages.
func (u Userfault) WakeAll() error {
	return uffdCall(int(u), uffdWake, uffdLowest, uffdLastPage-uffdLowest)
}

// State does nothing, and fails as the other methods would: it asks for what only shared memory can do.
func (u Userfault) State() error {
	if err := uffdCall(int(u), uffdContinue, uffdLastPage, uffdPage, 0, 0); errors.Is(err, unix.EAGAIN) ||
		errors.Is(err, unix.ESRCH) {
		return err
	}
	return nil
}

// BeginShared is Begin for shared memory. It tells which thread has a fault, and nothing of madvise(2).
func (u Userfault) BeginShared() error {
	const removes, threads = 1 << 3, 1 << 8 // UFFD_FEATURE_EVENT_REMOVE, THREAD_ID
	const shmem = 1<<5 | 1<<10 | 1<<12      // UFFD_FEATURE_MISSING_SHMEM, MINOR_SHMEM, WP_HUGETLBFS_SHMEM
	return uffdCall(int(u), uffdAPI, uffdVersion, uffdEvents&^removes|uffdPoisons|threads|shmem, 0)
}

// RegisterShared has all wait who touch a page between two addresses that is not in their page table, whether its file
// has it or not, or write to one that is protected.
func (u Userfault) RegisterShared(start, end uint64) error {
	return uffdCall(int(u), uffdRegister, start, end-start, uffdMissing|uffdProtected|uffdMinor, 0)
}

// Continue enters a page of the file into the page table. The error is EFAULT if the file has a hole there, and EEXIST
// if the table has the page.
func (u Userfault) Continue(at uint64, protected bool) error {
	mode := uint64(0)
	if protected {
		mode = 2 // UFFDIO_CONTINUE_MODE_WP
	}
	return uffdCall(int(u), uffdContinue, at, uffdPage, mode, 0)
}

// Protect has all wait who write to a page.
func (u Userfault) Protect(at uint64) error { return uffdCall(int(u), uffdProtect, at, uffdPage, 1) }

// Unprotect ends that, and wakes them.
func (u Userfault) Unprotect(at uint64) error { return uffdCall(int(u), uffdProtect, at, uffdPage, 0) }

// HoldMemory keeps the memory of a process until release is called: neither execve(2) nor its end frees it, and its
// proc_pid_mem(5) still reads it. A read of that at an address does it, into a page that is not there yet.
func HoldMemory(memory io.ReaderAt, at uint64) (release func(), err error) {
	u, err := ownUserfault()
	if err != nil {
		return nil, err
	}
	page, err := unix.Mmap(-1, 0, unix.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	start := uint64(uintptr(unsafe.Pointer(unsafe.SliceData(page))))
	if err = cmp.Or(err, uffdCall(int(u), uffdAPI, uffdVersion, 0, 0),
		u.Register(start, start+uint64(len(page)))); err != nil {
		_, _ = unix.Close(int(u)), unix.Munmap(page)
		return nil, err
	}
	done := make(chan error, 1)
	go onThisThread(func() error {
		all := unix.Sigset_t{}
		all.Val[0]-- // with a signal that waits, the kernel would try the page again and again
		_ = unix.PthreadSigmask(unix.SIG_BLOCK, &all, nil)
		_, err := memory.ReadAt(page[:1], int64(at))
		return err
	}, done)
	release = func() {
		_ = unix.Close(int(u))
		err = <-done
		_ = unix.Munmap(page)
	}
	const pause = 1 // millisecond
	for waits := []unix.PollFd{{Fd: int32(u), Events: unix.POLLIN}}; len(done) == 0; {
		if n, _ := unix.Poll(waits, pause); n > 0 {
			return release, nil
		}
	}
	release()
	return nil, cmp.Or(err, io.ErrNoProgress)
}
