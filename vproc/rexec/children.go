package rexec

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
	"ssi/vproc/standin"
)

// The children of a process that leaves its home are those of its surrogate then. Wherever it lives it has mirrors of
// them (standin.Family), which do what the surrogate tells by kindChild.

// childNews is what kindChild carries.
type childNews struct {
	PID    int32
	Status unix.WaitStatus
}

// tellChildren passes on what has become of the children of this surrogate. Those of gone that it has not, the kernel
// has reaped because the process wanted that.
func (h *held) tellChildren(gone []int32) {
	h.wmu.Lock() // a move sees a child either told of and reaped, or neither
	defer h.wmu.Unlock()
	if h.moves.home {
		return
	}
	h.note(func(p *progress) { p.Busy++ })
	defer h.note(func(p *progress) { p.Busy-- })
	for _, pid := range gone {
		if r, _ := proc.RelativesOf(pid); r.Parent != h.PID {
			h.write(frame(kindChild, wire.Append(nil, childNews{pid, 0})...))
		}
	}
	for {
		pid, ws, err := h.p.Reap()
		if errors.Is(err, unix.ECHILD) {
			wake(h.wanted)
		}
		if pid <= 0 {
			return
		}
		h.write(frame(kindChild, wire.Append(nil, childNews{int32(pid), ws})...))
	}
}

// awaitDemand tells the surrogate when a process with children waits for its input. Until then that is left to them:
// what is offered to one reader no other gets.
func (c *command) awaitDemand() {
	for pause := time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		if look := (demand{file: fmt.Sprintf("pipe:[%d]", c.f.pipes[0])}); look.process(fmt.Sprint(c.p.pid)) {
			c.write(frame(kindWanted))
			return
		}
		select {
		case <-time.After(pause):
		case <-c.done:
			return
		}
	}
}

// ofChild reports whether a signal is the kernel's news of a child.
func ofChild(info *sys.Siginfo) bool { return info.Signal == unix.SIGCHLD && info.Code > 0 }

// mirror has the mirror of a child of the command do the same.
func (c *command) mirror(news childNews) {
	if err := c.s.c.Places.Mirror(c.place.PID, news.PID, news.Status); err != nil {
		c.s.log.Warn("a child seems killed to its parent", "op", "migrate", "pid", c.place.PID, "err", err)
	}
}

// checkChildren fails unless those of a process can stay without it. guest is nil at its home.
func checkChildren(p *image.Process, guest Places) error {
	own, _ := proc.RelativesOf(int32(p.PID()))
	terminal := slices.ContainsFunc(p.Files, func(f *image.File) bool { return f.Kind == image.KindTerminal })
	for _, c := range p.Children {
		switch {
		case c.Status != nil:
		case guest != nil && !guest.Mirrors(c.Pid):
			return fmt.Errorf("%w; %w", errChild(c.Pid), socket.ErrBusy)
		case terminal && c.Session == own.Session && c.Group != own.Group:
			return fmt.Errorf("it has jobs on its terminal, such as %d", c.Pid)
		}
	}
	return nil
}

func errChild(pid int32) error {
	return fmt.Errorf("its child %d runs on the same node, which is not its home", pid)
}

// childTime is for how long a command that is to move on, and only waits for its children, is let do that.
const childTime = 5 * time.Second

// outwait keeps such a one from making the next child until those that it has here have ended.
func (d *Daemon) outwait(p *inject.Process) error {
	if call := p.Main().Registers.Call; len(p.Threads) > 1 || call != unix.SYS_WAIT4 && call != unix.SYS_WAITID {
		return nil
	}
	ctx, cancel := context.WithTimeout(d.ctx, childTime)
	defer cancel()
	children, err := proc.File(p.PID, fmt.Sprintf("task/%d/children", p.PID))
	for word := range strings.FieldsSeq(string(children)) {
		n, _ := strconv.Atoi(word) // the kernel has written it
		if pid := int32(n); !d.c.Places.Mirrors(pid) && (d.placed(pid) != nil || !awaitEnd(pid, ctx.Done())) {
			return errChild(pid)
		}
	}
	return err
}

// ancestorsOf is those that are in the process group of a process, the eldest first.
func ancestorsOf(pid int32) (places [][]byte) {
	const most = 64
	own, _ := proc.RelativesOf(pid)
	for pid = own.Parent; len(places) < most; {
		r, there := proc.RelativesOf(pid)
		p := placeOf(pid, &r)
		if !there || r.Group != own.Group || p.PID == 0 {
			break
		}
		places, pid = append(places, wire.Append(nil, p)), r.Parent
	}
	slices.Reverse(places)
	return places
}

func familyOf(p *image.Process) (f standin.Family) {
	for _, a := range p.Ancestors {
		var place proc.Place
		if wire.Decode(a, &place) {
			f.Ancestors = append(f.Ancestors, place)
		}
	}
	for _, c := range p.Children {
		f.Children = append(f.Children, proc.Place{PID: c.Pid, Group: c.Group, Session: c.Session})
	}
	return f
}

// adopt watches the commands that have come before their parent. Its stand-in has told of their ends until now.
func (d *Daemon) adopt(children []*image.Child) {
	const reportTime = 200 * time.Millisecond
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range children {
		p := d.running[c.Pid]
		if p == nil {
			continue
		}
		d.tasks.Go(func() {
			if !awaitEnd(p.pid, d.ctx.Done()) {
				return
			}
			ws, known := proc.Zombie(p.pid)
			if !known { // whoever has waited for it knows; if that was process 1 it tells
				_ = retry.Pause(d.ctx, reportTime)
			}
			d.mu.Lock()
			first := d.running[p.pid] == p
			if first {
				delete(d.running, p.pid)
			}
			d.mu.Unlock()
			if first {
				d.ended(p, proc.Exit{PID: p.pid, Status: ws})
			}
		})
	}
}
