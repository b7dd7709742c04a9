package rexec

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/standin"
)

// comeHome makes the surrogate its process again. That cannot be undone, so it begins when all of the image is here,
// the process has ended over there, and the surrogate has put its input back and connected.
func (a *arrival) comeHome(in *image.Reader) error {
	cleanup, err := a.cmd.PrepareSurrogate(in.Process)
	if err != nil {
		return err
	}
	defer cleanup()
	r, err := a.prepare(int(a.pid), in)
	if err != nil {
		return err
	}
	defer r.Close()
	if err := r.Spool(); err != nil {
		return err
	}
	if err := a.awaitCommit(); err != nil {
		return err
	}
	a.awaitTurn()
	return a.cmd.ReplaceSurrogate(r.Children, func(p *inject.Process) error {
		if err := r.Restore(p); err != nil {
			p.Kill()
			return err
		}
		r.Close()
		a.s.resumeIPC(p, r.Files)
		a.End(true)
		return p.Release()
	})
}

func (a *incoming) PrepareSurrogate(dump *image.Process) (cleanup func(), err error) {
	d, pid := a.s, a.req.spec.Place.PID
	pidfd, err := a.req.bond.open()
	if err != nil || a.req.bond.Caller != pid {
		return nil, fmt.Errorf("its surrogate: %w", cmp.Or(err, error(unix.ESRCH)))
	}
	a.p = newProcess(pid, os.NewFile(uintptr(pidfd), "pidfd"))
	if err := d.callers.checkCallerUnlocked(pid); err != nil {
		return nil, err
	}
	idle, remove, err := d.programs.offerIdle(int(pid))
	if err != nil {
		return nil, err
	}
	if err := a.mirrorStrangers(dump); err != nil {
		remove()
		return nil, err
	}
	a.idle = idle
	return remove, nil
}

func (a *incoming) ReplaceSurrogate(children []*image.Child, restore func(*inject.Process) error) error {
	d, pid := a.s, a.p.pid
	var streams []*os.File
	if h := d.callers.holder(pid); h != nil && h.surrogate() != nil {
		h.handBack()
		defer h.drop()
		streams = h.files[:]
	}
	err := sys.OnThread(func() error {
		p, err := image.Seize(d.ctx, int(pid), nil)
		if err != nil {
			return err
		}
		if err := a.replace(p, streams, children); err != nil {
			p.Kill()
			return err
		}
		return restore(p)
	})
	if err != nil {
		d.log.Error("a process is lost on its way home", "op", "migrate", "pid", pid, "err", err)
		_ = a.p.send(unix.SIGKILL, 0)
	}
	return err
}

// mirrorStrangers gives the surrogate mirrors of the children that were born on other nodes, and live.
func (a *incoming) mirrorStrangers(p *image.Process) error {
	var strangers standin.Family
	for _, c := range p.Children {
		if c.Status == nil && !a.s.isHome(c.Pid) && !p.DryRun {
			strangers.Children = append(strangers.Children, proc.Place{PID: c.Pid})
		}
	}
	return a.s.c.Places.Claim(a.req.spec.Place, strangers)
}

// dropReaped takes from a surrogate that stands still the remnants of those children for which its process has waited
// elsewhere. Nobody has told them of that.
func (a *incoming) dropReaped(p *inject.Process, children []*image.Child) error {
	var b inject.Batch
	some := false
	for _, pid := range proc.Children(int32(p.PID)) {
		if !slices.ContainsFunc(children, func(c *image.Child) bool { return c.Pid == pid }) {
			a.s.intermediates.withRemnant(pid, func(r *remnant) {
				a.s.intermediates.endRemnant(r, unix.WaitStatus(unix.SIGKILL))
				b.Try(unix.SYS_WAIT4, pid, 0, unix.WNOHANG, 0)
				some = true
			})
		}
	}
	if !some {
		return nil
	}
	return p.Main().Run(&b)
}

// replace turns a surrogate that stands still into its process, with the standard streams that it has given away.
func (a *incoming) replace(p *inject.Process, streams []*os.File, children []*image.Child) error {
	if err := becomeRoot(p, a.idle, a.req.name(), streams); err != nil {
		return err
	}
	if err := a.dropReaped(p, children); err != nil {
		return err
	}
	if a.req.term != nil { // the surrogate has made it raw
		fd, err := p.File(0)
		if err != nil {
			return err
		}
		if modes, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil && a.req.files&background == 0 {
			_ = unix.IoctlSetTermios(fd, unix.TCSETS, termios(*modes, a.req.term))
		}
		_ = unix.Close(fd)
	}
	return nil
}

// passSignals gives a process that has come home what its surrogate had caught for it.
func (a *incoming) passSignals() {
	_ = a.conn.SetReadDeadline(time.Now().Add(closeTime))
	for {
		k, data, err := a.conn.next()
		if err != nil {
			return
		}
		if k == kindInfo {
			a.Signal(data)
		}
	}
}
