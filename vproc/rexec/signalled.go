package rexec

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/surrogate"
)

// A parent's pidfd of a child that is elsewhere is one of what stands for that here, so poll(2) and waitid(2) are the
// kernel's. So is a signal by it: the gate does not hear of that. A mirror is root's and deaf, so it becomes a
// remnant, and each remnant has its signals sent on to its process.

const (
	// passTime is for how long that is tried.
	passTime = 30 * time.Second
	// noRights is the kernel's overflow ID, for a user or a group that is to own nothing.
	noRights = 65534
)

// retireMirror makes the mirror of a child a remnant, if there is one.
func (d *childMirrors) retireMirror(parent int32, child image.Signalled) error {
	if !d.c.Places.Yield(parent, child.PID) {
		return nil
	}
	err := sys.OnThread(func() error {
		p, err := image.Seize(d.ctx, int(child.PID), nil)
		if err != nil {
			return err
		}
		var b inject.Batch // no user may get at what gives orders to stand-ins
		b.Call("close", unix.SYS_CLOSE_RANGE, 0, ^uint32(0), 0)
		b.Call("munmap", unix.SYS_MUNMAP, sys.ArenaAddr, sys.ArenaSize)
		b.Call("setgroups", unix.SYS_SETGROUPS, 0, 0)
		b.Call("setresgid", unix.SYS_SETRESGID, noRights, noRights, noRights)
		b.Call("setresuid", unix.SYS_SETRESUID, child.User, child.Saved, child.Saved)
		if err = p.Main().Run(&b); err == nil {
			err = d.intermediates.retire(p, nil, [tokenSize]byte{}, func(*remnant) {})
		}
		if err != nil {
			p.Kill()
		}
		return err
	})
	if err != nil {
		_ = unix.Kill(int(child.PID), unix.SIGKILL) // its parent stands still, and has not waited for it
		d.nodeLink.TellStandIn(child.PID, false)
	}
	return err
}

// passer sends the signals of a remnant on to its process, as its real user. It is for one goroutine.
type passer struct {
	d           *daemonEnv
	pid, parent int32
	user        sys.Credentials
	known       [][]byte // the siginfo_t of those that waited when the process left, and have gone with it
}

// newPasser is for one that this thread traces.
func (d *intermediateTable) newPasser(pid int32) *passer {
	own, _ := proc.RelativesOf(pid) // all these fail only if it was killed
	s := &passer{d: d.daemonEnv, pid: pid, parent: own.Parent, user: sys.Credentials{UID: noRights, GID: noRights}}
	status, _ := proc.File(int(pid), "status")
	_, _ = fmt.Sscan(string(proc.Field(status, "Uid")), &s.user.UID)
	s.known, _ = sys.PendingSignals(int(pid), true)
	return s
}

// passNext waits for one, at most for reviewTime, and reports whether it has come. Only those by a pidfd are passed
// on: one to its process group or from its terminal has reached the process by itself.
func (s *passer) passNext(p *surrogate.Process) bool {
	const siUser, siQueue = 0, -1
	ctx, cancel := context.WithTimeout(s.d.ctx, reviewTime)
	defer cancel()
	raw, err := p.Next(ctx.Done())
	if err != nil {
		return false
	}
	if i := slices.IndexFunc(s.known, func(k []byte) bool { return bytes.Equal(k, raw) }); i >= 0 {
		s.known = slices.Delete(s.known, i, i+1)
	} else if info := sys.DecodeSiginfo(raw); info.Code == siUser && info.PID == s.parent || info.Code == siQueue {
		s.pass(p, info.Signal)
	}
	return true
}

// passRest is for one that is done.
func (s *passer) passRest(p *surrogate.Process) {
	for s.passNext(p) {
	}
	if p.Killed() { // its parent takes the process for killed
		s.pass(p, unix.SIGKILL)
	}
}

// pass sends one, and again for as long as it has certainly not arrived, or two do no more than one.
func (s *passer) pass(p *surrogate.Process, sig unix.Signal) {
	ctx, cancel := context.WithTimeout(s.d.ctx, passTime)
	defer cancel()
	var err error
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		if s.d.endsGuests() {
			return
		}
		var again bool
		if again, err = s.send(ctx, sig); err == nil || errors.Is(err, unix.ESRCH) && closed(p.Done()) {
			return
		} else if !again {
			break
		}
	}
	s.d.log.Warn("a signal by a pidfd may not have arrived", "op", "rexec", "pid", s.pid, "signal", sig, "err", err)
}

// send asks the role node once.
func (s *passer) send(ctx context.Context, sig unix.Signal) (again bool, err error) {
	var c *api.Client
	if err := sys.As(s.user, func() (err error) { c, err = api.Dial(ctx); return err }); err != nil {
		return true, err
	}
	defer func() { _ = c.Close() }()
	var got api.ProcessResults
	if err := c.Call(ctx, api.ProcessSignal, api.SignalProcesses{Targets: []api.ProcessTarget{{PID: id.PID(s.pid)}},
		Signal: int(sig), Timeout: int(passTime.Milliseconds())}, &got); err != nil {
		return sig == unix.SIGKILL, err
	}
	for _, r := range got.Results {
		if r.Error != "" {
			return sig == unix.SIGKILL, errors.New(r.Error)
		} else if r.Errno != 0 {
			return r.Errno == unix.ESRCH, r.Errno // it may be between two nodes
		}
	}
	return false, nil
}

// endsGuests reports whether this node ends what it has of others. That does not mean the processes that have left.
func (d *daemonEnv) endsGuests() bool {
	_, err := os.Stat(keeper.EndMark)
	d.mu.Lock()
	defer d.mu.Unlock()
	return err == nil || d.fenced != "" || d.ending()
}
