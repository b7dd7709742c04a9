package rexec

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/surrogate"
)

// hangupTime is how long a command has between SIGHUP and SIGKILL.
const hangupTime = 2 * time.Second

// hangups ends commands whose caller is lost. One goroutine serves all, so that
// the loss of a node with hundreds of commands costs one look at /proc.
type hangups struct {
	wake chan struct{} // of capacity 1
	stop chan struct{}
	wg   sync.WaitGroup

	mu   sync.Mutex
	next []*process // to be sent SIGHUP
}

func newHangups() *hangups {
	h := &hangups{wake: make(chan struct{}, 1), stop: make(chan struct{})}
	h.wg.Go(h.run)
	return h
}

// add takes p; its pidfd is closed in the end.
func (h *hangups) add(p *process) {
	h.mu.Lock()
	h.next = append(h.next, p)
	h.mu.Unlock()
	poll.Wake(h.wake)
}

// close sends what is due and waits; what still lives then is killed.
func (h *hangups) close() {
	close(h.stop)
	h.wg.Wait()
}

func (h *hangups) run() {
	for stopping := false; !stopping; {
		select {
		case <-h.wake:
		case <-h.stop:
			stopping = true
		}
		h.mu.Lock()
		batch := h.next
		h.next = nil
		h.mu.Unlock()
		if len(batch) == 0 {
			continue
		}
		hangUpAll(batch)
		h.wg.Go(func() {
			select {
			case <-time.After(hangupTime):
			case <-h.stop:
			}
			for _, p := range batch {
				p.kill()
				_ = p.pidfd.Close()
			}
		})
	}
}

func hangUpAll(batch []*process) {
	sessions := make(map[int32]bool, len(batch))
	for _, p := range batch {
		sessions[p.pid] = true
	}
	members, surrogates := membersOf(sessions)
	for _, pid := range surrogates { // first: what they stand for must not be gone when they are to pass it on
		hangUp(pid)
	}
	for _, p := range batch {
		p.signal(unix.SIGHUP)
		p.signal(unix.SIGCONT)
	}
	for _, pid := range members {
		_ = unix.Kill(pid, unix.SIGHUP)
		_ = unix.Kill(pid, unix.SIGCONT)
	}
}

// siHangUp is the si_code of a SIGHUP that means the whole process group, as that of a terminal does. It is none of
// the kernel's (sigaction(2)), which lets nobody send its own.
const siHangUp = -85

// hangUp tells a surrogate that it is hung up. The processes that its command has started elsewhere are in its process
// group, but not on this node: a SIGHUP to the surrogate alone would end the command and leave them.
func hangUp(pid int) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return // it has ended
	}
	defer func() { _ = unix.Close(fd) }()
	_ = sys.SendInfo(fd, &sys.Siginfo{Signal: unix.SIGHUP, Code: siHangUp, PID: int32(os.Getpid())})
}

// membersOf lists the processes of the sessions that are in other process
// groups than their leader's, and in any group those that stand for others.
func membersOf(sessions map[int32]bool) (members, surrogates []int) {
	pids, _ := proc.Numbers("/proc")
	for _, pid := range pids {
		r, ok := proc.RelativesOf(int32(pid))
		if !ok || !sessions[r.Session] {
			continue
		}
		if r.Group != r.Session {
			members = append(members, pid)
		}
		if keeper.Runs(pid, "/proc/self/exe") || keeper.Runs(pid, keeper.Exe()) || surrogate.Is(pid) {
			surrogates = append(surrogates, pid)
		}
	}
	return members, surrogates
}
