package surrogate

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// freeNumbers returns the numbers of its next three descriptors.
func (p *Process) freeNumbers() (free []int) {
	used, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", p.PID)) // it has ended
	for fd := 0; len(free) < 3; fd++ {
		if !slices.Contains(used, fd) {
			free = append(free, fd)
		}
	}
	return free
}

// Connect has it connect a socket of this process to an address, or with a second descriptor to that file.
func (p *Process) Connect(fds []int, address []byte) error {
	return p.borrowing(fds, unix.SYS_CONNECT, func(lent []int) []any {
		if len(fds) > 1 { // in the process space, its /proc/self is the process that it stands for
			address = append(inject.Bytes(uint16(unix.AF_UNIX)), "/proc/.local/self/fd/"+strconv.Itoa(lent[1])...)
		}
		return []any{lent[0], address, len(address)}
	})
}

// Listen has it listen with a socket of this process.
func (p *Process) Listen(fd, backlog int) error {
	return p.borrowing([]int{fd}, unix.SYS_LISTEN, func(lent []int) []any { return []any{lent[0], backlog} })
}

// borrowing has it make a call with up to two descriptors of this process. args gets its numbers for them.
func (p *Process) borrowing(fds []int, nr int, args func(lent []int) []any) error {
	return p.do(func(t *tracee) error {
		free := p.freeNumbers()
		for _, fd := range free {
			defer func() { _, _ = t.call(unix.SYS_CLOSE, fd) }()
		}
		if _, err := t.call(unix.SYS_SOCKETPAIR, unix.AF_UNIX, unix.SOCK_DGRAM, 0, make([]byte, 8)); err != nil {
			return err
		}
		ours, err := t.take(free[1], "surrogate")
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
		if _, err = t.call(unix.SYS_RECVMSG, free[0], append(message, make([]byte, len(rights))...),
			unix.MSG_DONTWAIT); err == nil {
			_, err = t.call(nr, args(free[1:])...)
		}
		return err
	})
}
