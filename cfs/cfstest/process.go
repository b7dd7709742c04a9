package cfstest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// process is a daemon as its parent sees it.
type process struct {
	*os.Process
	witness atomic.Int64 // a thread that only waits; 0 until the daemon serves
	doomed  atomic.Bool  // its end was asked for
	orderly atomic.Bool  // its Run has returned no error
	reaped  atomic.Bool
	status  error // once it is reaped
}

// dead does not wait for wait(2): a client may leave threads that stick in its mount until the next one serves.
func (d *process) dead() bool {
	tid := d.witness.Load()
	return d.reaped.Load() || tid != 0 && unix.Access(fmt.Sprintf("/proc/%d/task/%d", d.Pid, tid), unix.F_OK) != nil
}

// greeting is what a daemon says when it serves.
type greeting = struct {
	Node, Witness int
	Addr          string
}

func (p *parent) daemon(node int) (*process, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d := p.daemons[node]; d != nil {
		return d, nil
	}
	return nil, fmt.Errorf("no %s runs", name(node))
}

// PID is that of a daemon.
func (p *parent) PID(node int, pid *int) error {
	d, err := p.daemon(node)
	if err == nil {
		*pid = d.Pid
	}
	return err
}

// Ready notes that a daemon serves.
func (p *parent) Ready(g greeting, _ *none) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.daemons[g.Node]
	if d == nil {
		return errors.New("it has been killed")
	}
	if g.Node == Server {
		p.addr = g.Addr
	}
	d.witness.Store(int64(g.Witness))
	return nil
}

func (p *parent) run(node int) error {
	d, started := &process{}, make(chan error)
	p.children.Go(func() {
		// The daemon is killed when the thread ends that has started it.
		d.status = sys.OnThread(func() error {
			wait, err := p.start(node, d)
			if started <- err; err != nil {
				return err
			}
			return wait()
		})
		d.reaped.Store(true)
	})
	if err := <-started; err != nil {
		return err
	}
	err := poll(patience, "it serves", func() bool { return d.witness.Load() != 0 || d.reaped.Load() })
	if d.reaped.Load() {
		return errors.Join(errors.New("it has ended"), d.status)
	}
	return err
}

func (p *parent) start(node int, d *process) (wait func() error, err error) {
	log, err := os.OpenFile(p.log(node), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	p.mu.Lock() // Ready must find it
	defer p.mu.Unlock()
	if p.daemons[node] != nil || p.over {
		return nil, errors.New("it runs already, or the cluster has ended")
	}
	s := p.spec
	s.Node, s.Boot = node, p.boot
	cmd, err := s.command()
	if err != nil {
		return nil, err
	}
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	d.Process, p.daemons[node] = cmd.Process, d
	return cmd.Wait, nil
}

// end ends a daemon by SIGKILL or SIGTERM.
func (p *parent) end(node int, signal unix.Signal) error {
	d, err := p.daemon(node)
	if err != nil {
		return err
	}
	if d.dead() {
		return errors.New("it has ended unasked")
	}
	d.doomed.Store(true)
	if node == Server {
		p.mu.Lock()
		p.addr = "" // anybody may get its port
		p.mu.Unlock()
	}
	if err := d.Signal(signal); err != nil {
		return err
	}
	gone := d.reaped.Load
	if node != Server {
		gone = d.dead
	}
	if err := poll(patience, "its end", gone); err != nil {
		return err
	}
	p.mu.Lock()
	delete(p.daemons, node)
	p.mu.Unlock()
	if signal != unix.SIGKILL && !d.orderly.Load() {
		return errors.New("it has failed, as its log says")
	}
	return nil
}

// Ended notes that a daemon ends without an error.
func (p *parent) Ended(node int, _ *none) error {
	d, err := p.daemon(node)
	if err == nil {
		d.orderly.Store(true)
	}
	return err
}

// pause stops a daemon. A thread of a client may wait in its own mount instead, and stops when it returns.
func (p *parent) pause(node int) error {
	d, err := p.daemon(node)
	if err != nil {
		return err
	}
	if err := d.Signal(unix.SIGSTOP); err != nil {
		return err
	}
	return poll(patience, "it stops", func() bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", d.Pid)) // the pattern is well-formed
		return !slices.ContainsFunc(threads, func(thread string) bool {
			s := state(thread)
			return s != "T" && s != "" && (node == Server || !strings.Contains(stack(thread), "fuse"))
		})
	})
}

// state is the letter of a thread in /proc; "" if it is gone.
func state(thread string) string {
	text, _ := os.ReadFile(thread + "/stat")
	if i := strings.LastIndex(string(text), ") "); i >= 0 {
		return string(text[i+2 : i+3])
	}
	return ""
}

// stack is that of a thread in the kernel; "" if it is gone.
func stack(thread string) string {
	text, _ := os.ReadFile(thread + "/stack")
	return string(text)
}
