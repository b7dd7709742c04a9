package dsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// newUserfault has a process make one. It must also serve faults inside system calls, which is not for every user to
// ask of userfaultfd(2), but for who has the device open.
func newUserfault(p *inject.Process, t *inject.Thread) (*os.File, error) {
	const flags = unix.O_CLOEXEC | unix.O_NONBLOCK
	fd, err := t.Call("userfaultfd", unix.SYS_USERFAULTFD, flags)
	if errors.Is(err, unix.EPERM) {
		var device int
		var end func()
		if end, err = seclude(p, t); err != nil {
			return nil, err
		}
		defer end()
		if device, err = lend(p, t, "/dev/userfaultfd", unix.O_RDONLY); err == nil {
			fd, err = t.Call("/dev/userfaultfd", unix.SYS_IOCTL, device, sys.NewUserfault, flags)
			_, _ = t.Call("", unix.SYS_CLOSE, device)
		}
	}
	if err != nil {
		return nil, err
	}
	own, err := p.File(int(fd))
	if _, _ = t.Call("", unix.SYS_CLOSE, fd); err != nil {
		return nil, err
	}
	return begin(own)
}

// seclude keeps the descriptors of a process that stands still from the other processes of its user, until end is
// called: they must not get the device, or the userfaultfd. pidfd_getfd(2) needs it to be dumpable, which who shares
// its memory could make it again.
func seclude(p *inject.Process, t *inject.Thread) (end func(), err error) {
	if err := checkUnshared(p.PID, t.TID); err != nil {
		return nil, err
	}
	if dumpable, err := t.Call("prctl", unix.SYS_PRCTL, unix.PR_GET_DUMPABLE); dumpable != 1 || err != nil {
		return func() {}, err
	}
	_, err = t.Call("prctl", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0)
	return func() { _, _ = t.Call("", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 1) }, err
}

// checkUnshared fails if another process has the address space or descriptor table of a thread.
func checkUnshared(pid, tid int) error {
	for _, other := range proc.Others() {
		for _, kind := range [...]int{sys.KcmpVM, sys.KcmpFiles} {
			if order, err := sys.Compare(tid, other, kind, 0, 0); order == 0 && err == nil && other != pid {
				return fmt.Errorf("process %d shares its address space or descriptor table", other)
			}
		}
	}
	return nil
}

// begin prepares a new userfaultfd, and takes it.
func begin(fd int) (*os.File, error) {
	if err := sys.Userfault(fd).BeginShared(); err != nil {
		return nil, errors.Join(fmt.Errorf("userfaultfd for shared memory: %w", err), unix.Close(fd))
	}
	return unpolled(fd), nil
}

func (o *Object) lendFile(p *inject.Process, t *inject.Thread, readOnly bool) (int, error) {
	mode := unix.O_RDWR
	if readOnly {
		mode = unix.O_RDONLY
	}
	return lend(p, t, fmt.Sprintf("/proc/self/fd/%d", o.fd), mode)
}

// lend opens a file, and gives a process a descriptor of it by a socket.
func lend(p *inject.Process, t *inject.Thread, path string, mode int) (int, error) {
	file, err := unix.Open(path, mode|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer func() { _ = unix.Close(file) }()
	pair := make([]byte, 8)
	if _, err := t.Call("socketpair", unix.SYS_SOCKETPAIR, unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0,
		pair); err != nil {
		return -1, err
	}
	in, out := int(binary.NativeEndian.Uint32(pair)), int(binary.NativeEndian.Uint32(pair[4:]))
	defer func() {
		var b inject.Batch
		b.Try(unix.SYS_CLOSE, in)
		b.Try(unix.SYS_CLOSE, out)
		_ = t.Run(&b) // else it has ended
	}()
	own, err := p.File(out)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(own) }()
	if err := unix.Sendmsg(own, []byte{0}, unix.UnixRights(file), nil, unix.MSG_DONTWAIT); err != nil {
		return -1, fmt.Errorf("pass %s: %w", path, err)
	}
	var b inject.Batch
	control := make([]byte, unix.CmsgSpace(4))
	b.Call("recvmsg", unix.SYS_RECVMSG, in, b.Words(0, 0, 0, 0, control, len(control), 0),
		unix.MSG_CMSG_CLOEXEC|unix.MSG_DONTWAIT)
	if err := t.Run(&b); err != nil {
		return -1, err
	}
	if fds, _ := sys.Rights(control); len(fds) == 1 {
		return fds[0], nil
	}
	return -1, fmt.Errorf("pass %s: %w", path, unix.EMFILE)
}
