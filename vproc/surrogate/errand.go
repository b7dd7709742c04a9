package surrogate

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/inject"
)

// freeNumbers returns the numbers of its next n descriptors.
func (p *Process) freeNumbers(n int) (free []int) {
	used, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", p.PID)) // it has ended
	for fd := 0; len(free) < n; fd++ {
		if !slices.Contains(used, fd) {
			free = append(free, fd)
		}
	}
	return free
}

// Connect has it connect a socket of this process to an address, or with a second descriptor to that file. On success
// it calls done, before the surrogate sleeps again.
func (p *Process) Connect(fds []int, address []byte, done func()) error {
	return p.borrowing(fds, done, func(s *script, lent []int) step {
		if len(fds) > 1 { // in the process space, its /proc/self is the process that it stands for
			address = append(inject.Bytes(uint16(unix.AF_UNIX)), "/proc/.local/self/fd/"+strconv.Itoa(lent[1])...)
		}
		return step{unix.SYS_CONNECT, int64(lent[0]), s.place(address), int64(len(address))}
	})
}

// Listen has it listen with a socket of this process. See Connect for done.
func (p *Process) Listen(fd, backlog int, done func()) error {
	return p.borrowing([]int{fd}, done, func(_ *script, lent []int) step {
		return step{unix.SYS_LISTEN, int64(lent[0]), int64(backlog)}
	})
}

// borrowing has it make a call with up to two descriptors of this process. call gets its numbers for them.
func (p *Process) borrowing(fds []int, done func(), call func(s *script, lent []int) step) error {
	return p.do(func(t *tracee) error {
		free := p.freeNumbers(2 + len(fds))
		if _, err := t.call(unix.SYS_SOCKETPAIR, unix.AF_UNIX, unix.SOCK_SEQPACKET, 0, make([]byte, 8)); err != nil {
			return err
		}
		ours, err := unix.PidfdGetfd(t.pidfd, free[1], 0)
		defer func() { _ = unix.Close(ours) }()
		rights := unix.UnixRights(fds...)
		if err == nil {
			err = unix.Sendmsg(ours, nil, rights, nil, unix.MSG_DONTWAIT)
		}
		s := t.newScript()
		// A struct msghdr without name and data.
		message := s.place(inject.Bytes([7]int64{4: s.place(rights), 5: int64(len(rights))}))
		s.steps = []step{{unix.SYS_RECVMSG, int64(free[0]), message, unix.MSG_DONTWAIT}, call(s, free[2:])}
		for _, fd := range slices.Backward(free) { // the last hangs up on ours
			s.steps = append(s.steps, step{unix.SYS_CLOSE, int64(fd)})
		}
		if err == nil {
			err = t.startScript(s)
		}
		if err != nil {
			for _, fd := range free {
				_, _ = t.call(unix.SYS_CLOSE, fd)
			}
			return err
		}
		if err = t.awaitScript(s, ours); err == nil {
			err = cmp.Or(s.steps[0].err(), s.steps[1].err())
		}
		if err == nil {
			done()
		}
		if !t.over {
			_ = t.halt() // it fails only if the surrogate has ended
		}
		return err
	})
}
