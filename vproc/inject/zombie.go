package inject

import (
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// KeepZombie keeps the process's parent from learning of its death, until the calling thread reaps it or ends. From
// now on, only the main thread may make calls.
func (p *Process) KeepZombie() { p.keepsZombie = true }

// Killed reports whether the process was killed after KeepZombie. If so, it waits until only a zombie is left, and the
// Process must not be used any more.
func (p *Process) Killed() bool {
	if _, err := p.Main().tracee().Registers(); !errors.Is(err, unix.ESRCH) { // only SIGKILL ends the stop
		return false
	}
	for _, _, err := p.waitKeepingZombie(0); err == nil; _, _, err = p.waitKeepingZombie(0) {
	}
	p.Kill()
	return true
}

// waitKeepingZombie is Thread.wait for the main thread. It reaps the other threads, because execve(2) waits for that.
func (p *Process) waitKeepingZombie(flags int) (ws unix.WaitStatus, there bool, err error) {
	const trapped, peek = 4, unix.WEXITED | unix.WNOWAIT | traced // CLD_TRAPPED, below which are the ends
	for {
		var info unix.Siginfo
		if err := unix.Waitid(unix.P_ALL, 0, &info, peek|flags, nil); errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil {
			return 0, false, ErrEnded
		}
		if ws = sys.TakeStop(p.PID, new(unix.Siginfo)); ws != 0 || info.Signo == 0 {
			return ws, ws != 0, nil
		}
		for _, t := range p.Threads[1:] {
			_, _ = unix.Wait4(t.TID, nil, unix.WNOHANG|traced, nil) // it may have been reaped
		}
		if unix.Waitid(unix.P_PID, p.PID, &info, peek|unix.WNOHANG, nil) != nil ||
			info.Signo != 0 && info.Code < trapped {
			return 0, false, ErrEnded
		}
	}
}
