package rexec

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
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
	idle, remove, err := d.offerIdle(int(pid))
	if err != nil {
		return err
	}
	defer remove()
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
	err = sys.OnThread(func() error {
		p, err := image.Seize(d.ctx, int(pid), nil)
		if err != nil {
			return err
		}
		if err := a.replace(p, idle, r); err != nil {
			p.Kill()
			return err
		}
		r.Close()
		a.End(true)
		return p.Release()
	})
	if err != nil {
		d.log.Error("a process is lost on its way home", "op", "migrate", "pid", pid, "err", err)
		_ = a.p.send(unix.SIGKILL, 0)
	}
	return err
}

// replace turns a surrogate that stands still into its process.
func (a *arrival) replace(p *inject.Process, idle string, r *image.Restorer) error {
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
	if err := p.Exec(idle, []string{a.req.name()}, nil); err != nil {
		return err
	}
	if err := p.Reopen(); err != nil {
		return err
	}
	want, err1 := os.Stat(fmt.Sprintf("/proc/%d/root%s", p.PID, idle))
	is, err2 := os.Stat(fmt.Sprintf("/proc/%d/exe", p.PID))
	if errors.Join(err1, err2) != nil || !os.SameFile(want, is) { // its user could write to its memory
		return errors.New("its surrogate has executed another program")
	}
	return r.Restore(p)
}

// offerIdle makes sys.Idle a program by which a surrogate gets the rights of root: only with these it can have threads
// of given numbers. Nothing runs with them but that program, which waits for ever, and the calls of package inject.
func (d *Daemon) offerIdle(pid int) (path string, remove func(), err error) {
	its, err := proc.PrivilegesOf(pid)
	if err != nil {
		return "", nil, err
	}
	if ours := sys.PermittedCaps(); its.Bounding&ours != ours || its.NoNewPrivs && its.Permitted&ours != ours {
		return "", nil, errors.New("it had given up for good, when it left, the rights that it needs to come home")
	}
	// /run is mounted with nosuid. The file system stays; nobody but root can list it.
	dir := filepath.Join(d.c.RunDir, "idle")
	path = filepath.Join(dir, rand.Text())
	d.idleMu.Lock()
	defer d.idleMu.Unlock()
	err = sys.InMounts(pid, func() error {
		if _, err := os.Stat(filepath.Join(dir, "mounted")); err != nil {
			if err := os.MkdirAll(dir, 0o711); err != nil {
				return err
			}
			if err := unix.Mount("ssi-idle", dir, "tmpfs", unix.MS_NODEV, "mode=711,size=1m"); err != nil {
				return err
			}
			if err := os.Mkdir(filepath.Join(dir, "mounted"), 0o700); err != nil {
				return err
			}
		}
		return cmp.Or(os.WriteFile(path, sys.Idle(), 0o700), unix.Chmod(path, unix.S_ISUID|0o711))
	})
	if err != nil {
		return "", nil, fmt.Errorf("a program for its surrogate: %w", err)
	}
	root, err := os.Open(fmt.Sprintf("/proc/%d/root%s", pid, dir))
	return path, func() { _, _ = unix.Unlinkat(int(root.Fd()), filepath.Base(path), 0), root.Close() }, err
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
