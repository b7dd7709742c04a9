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

// hangups terminates commands whose caller is lost. It works in batches, so that losing a node with hundreds of
// commands costs one scan of /proc.
type hangups struct {
	wake chan struct{} // capacity 1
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

// add queues p for a hangup, and takes ownership of its pidfd.
func (h *hangups) add(p *process) {
	h.mu.Lock()
	h.next = append(h.next, p)
	h.mu.Unlock()
	poll.Wake(h.wake)
}

// close sends the pending hangups, kills the remaining processes, and waits.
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
		sessions[p.pid] = !p.alone
	}
	members, surrogates := membersOf(sessions)
	for _, pid := range surrogates { // first, while their commands still exist to receive it
		hangUp(pid)
	}
	for _, p := range batch {
		p.hangUp()
	}
	for _, pid := range members {
		_ = unix.Kill(pid, unix.SIGHUP)
		_ = unix.Kill(pid, unix.SIGCONT)
	}
}

// siHangUp is the si_code of a SIGHUP meant for the whole process group, like a terminal's. It is a private value,
// because processes cannot send the kernel's codes (sigaction(2)).
const siHangUp = -85

// hangUp sends a surrogate a SIGHUP for its whole process group. A plain SIGHUP would end only the command, and miss
// the processes that it started on other nodes.
func hangUp(pid int) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return // the process has exited
	}
	defer func() { _ = unix.Close(fd) }()
	_ = sys.SendInfo(fd, &sys.Siginfo{Signal: unix.SIGHUP, Code: siHangUp, PID: int32(os.Getpid())})
}

// membersOf returns the processes in the sessions that are outside the leader's process group, and all surrogates in
// the sessions.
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
