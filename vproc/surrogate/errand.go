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

// channel is a pair of sockets that passes descriptors to a surrogate. It stays open after the first call that needs
// it, because creating it costs two stops.
type channel struct {
	ours, theirs int
	lent         []int // the numbers that received descriptors get
}

// maxLent is the maximum number of descriptors for one call.
const maxLent = 2

func (t *tracee) openChannel() error {
	free := t.freeNumbers(1 + maxLent)
	if _, err := t.call(unix.SYS_SOCKETPAIR, unix.AF_UNIX, unix.SOCK_SEQPACKET, 0, make([]byte, 8)); err != nil {
		return err
	}
	ours, err := unix.PidfdGetfd(t.pidfd, free[1], 0)
	_, _ = t.call(unix.SYS_CLOSE, free[1]) // fails only if the surrogate has ended
	if t.channel = (&channel{ours: ours, theirs: free[0], lent: free[1:]}); err != nil {
		t.closeChannel()
	}
	return err
}

// closeChannel must precede anything else that changes the surrogate's descriptors for good.
func (t *tracee) closeChannel() {
	if c := t.channel; c != nil {
		if t.channel = nil; !t.over {
			_, _ = t.call(unix.SYS_CLOSE, c.theirs) // fails only if the surrogate has ended
		}
		_ = unix.Close(c.ours)
	}
}

// borrowing has it make a call with up to maxLent descriptors of this process. call gets its numbers for them.
func (p *Process) borrowing(fds []int, done func(), call func(s *script, lent []int) step) error {
	return p.do(func(t *tracee) error {
		if len(fds) > maxLent {
			return unix.EINVAL
		} else if t.channel == nil {
			if err := t.openChannel(); err != nil {
				return err
			}
		}
		c, s, rights := t.channel, t.newScript(), unix.UnixRights(fds...)
		// A struct msghdr without name and data.
		message := s.place(inject.Bytes([7]int64{4: s.place(rights), 5: int64(len(rights))}))
		s.steps = []step{{unix.SYS_RECVMSG, int64(c.theirs), message, unix.MSG_DONTWAIT}, call(s, c.lent)}
		for _, fd := range c.lent[:len(fds)] {
			s.steps = append(s.steps, step{unix.SYS_CLOSE, int64(fd)})
		}
		s.steps = append(s.steps, step{unix.SYS_WRITE, int64(c.theirs), message, 1})
		err := unix.Sendmsg(c.ours, nil, rights, nil, unix.MSG_DONTWAIT)
		if err == nil {
			err = t.startScript(s)
		}
		if err != nil {
			t.closeChannel()
			return err
		}
		if err = t.awaitScript(s, c.ours); err == nil {
			err = s.steps[0].err()
		}
		if err == nil && s.steps[1].err() == nil {
			done()
		}
		if !t.over {
			_ = t.halt() // it fails only if the surrogate has ended
		}
		if err != nil { // the descriptors may still be in its queue
			t.closeChannel()
		}
		return cmp.Or(err, s.steps[1].err())
	})
}
