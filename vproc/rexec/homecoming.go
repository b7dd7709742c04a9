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
	d, pid := a.s, a.req.spec.Place.PID
	pidfd, err := a.req.bond.open()
	if err != nil || a.req.bond.Caller != pid {
		return fmt.Errorf("its surrogate: %w", cmp.Or(err, error(unix.ESRCH)))
	}
	a.p = newProcess(pid, os.NewFile(uintptr(pidfd), "pidfd"))
	if err := d.checkCallerUnlocked(pid); err != nil {
		return err
	}
	idle, remove, err := d.offerIdle(int(pid))
	if err != nil {
		return err
	}
	defer remove()
	if err := a.mirrorStrangers(in.Process); err != nil {
		return err
	}
	r, err := a.prepare(int(pid), in)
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
	var streams []*os.File
	if h := d.holder(pid); h != nil && h.surrogate() != nil {
		h.handBack()
		defer h.drop()
		streams = h.files[:]
	}
	err = sys.OnThread(func() error {
		p, err := image.Seize(d.ctx, int(pid), nil)
		if err != nil {
			return err
		}
		if err := a.replace(p, idle, streams, r); err != nil {
			p.Kill()
			return err
		}
		r.Close()
		d.resumeIPC(p, r.Files)
		a.End(true)
		return p.Release()
	})
	if err != nil {
		d.log.Error("a process is lost on its way home", "op", "migrate", "pid", pid, "err", err)
		_ = a.p.send(unix.SIGKILL, 0)
	}
	return err
}

// mirrorStrangers gives the surrogate mirrors of the children that were born on other nodes, and live.
func (a *arrival) mirrorStrangers(p *image.Process) error {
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
func (a *arrival) dropReaped(p *inject.Process, children []*image.Child) error {
	var b inject.Batch
	some := false
	for _, pid := range proc.Children(int32(p.PID)) {
		if !slices.ContainsFunc(children, func(c *image.Child) bool { return c.Pid == pid }) {
			a.s.withRemnant(pid, func(r *remnant) {
				a.s.endRemnant(r, unix.WaitStatus(unix.SIGKILL))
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
func (a *arrival) replace(p *inject.Process, idle string, streams []*os.File, r *image.Restorer) error {
	if err := becomeRoot(p, idle, a.req.name(), streams); err != nil {
		return err
	}
	if err := a.dropReaped(p, r.Children); err != nil {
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
	return r.Restore(p)
}

// passSignals gives a process that has come home what its surrogate had caught for it.
func (a *arrival) passSignals() {
	defer func() { _ = a.p.pidfd.Close() }()
	defer a.listening.Wait()
	_ = a.conn.SetReadDeadline(time.Now().Add(closeTime))
	for {
		k, data, err := a.conn.next()
		if err != nil {
			return
		}
		if k == kindInfo {
			a.pass(data)
		}
	}
}
