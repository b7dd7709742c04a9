package surrogate

import (
	"cmp"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// lent is its number for the first descriptor that it is lent.
const lent = 1

// Connect has it connect a socket of this process to an address, or with a second descriptor to that file.
func (p *Process) Connect(fds []int, address []byte) error {
	if len(fds) > 1 { // in the process space, its /proc/self is the process that it stands for
		address = append(inject.Bytes(uint16(unix.AF_UNIX)), "/proc/.local/self/fd/"+strconv.Itoa(lent+1)...)
	}
	return p.borrowing(fds, unix.SYS_CONNECT, lent, address, len(address))
}

// Listen has it listen with a socket of this process.
func (p *Process) Listen(fd, backlog int) error {
	return p.borrowing([]int{fd}, unix.SYS_LISTEN, lent, backlog)
}

// borrowing has it make a call with descriptors of this process. They get known numbers below firstKept.
func (p *Process) borrowing(fds []int, nr int, args ...any) error {
	return p.do(func(t *tracee) error {
		defer func() { _, _ = t.call(unix.SYS_CLOSE_RANGE, 0, firstKept-1, 0) }()
		if _, err := t.call(unix.SYS_SOCKETPAIR, unix.AF_UNIX, unix.SOCK_DGRAM, 0, make([]byte, 8)); err != nil {
			return err
		}
		ours, err := t.take(lent, "surrogate")
		if err != nil {
			return err
		}
		rights := unix.UnixRights(fds...)
		err = sys.Control(ours, func(fd int) error { return unix.Sendmsg(fd, nil, rights, nil, unix.MSG_DONTWAIT) })
		if err = cmp.Or(err, ours.Close()); err != nil {
			return err
		}
		// A struct msghdr without name and data, and behind it the room for the descriptors.
		message := inject.Bytes([7]uint64{4: t.registers.SP + unix.SizeofMsghdr, 5: uint64(len(rights))})
		if _, err = t.call(unix.SYS_RECVMSG, 0, append(message, make([]byte, len(rights))...),
			unix.MSG_DONTWAIT); err == nil {
			_, err = t.call(nr, args...)
		}
		return err
	})
}
