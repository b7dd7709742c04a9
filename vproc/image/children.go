package image

import (
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// maxChildren is how many a process may have.
const maxChildren = 1024

// takeChildren notes them. They are not described, and stay where they are.
func (s *Snapshot) takeChildren() error {
	for _, t := range s.p.Threads {
		children, err := s.file(fmt.Sprintf("task/%d/children", t.TID))
		if err != nil {
			return err
		}
		for word := range strings.FieldsSeq(children) {
			pid, _ := strconv.Atoi(word) // the kernel has written it
			if s.keeper == nil && !s.InJob() {
				return fmt.Errorf("it has children, such as %d", pid)
			}
			status, _ := proc.File(pid, "status")
			if s.p.Thread(int(number(status, "TracerPid", 10))) != nil {
				return fmt.Errorf("it traces its child %d", pid)
			}
			s.addChild(int32(pid))
		}
	}
	if len(s.Children) > maxChildren {
		return fmt.Errorf("it has more than %d children", maxChildren)
	}
	return nil
}

func (p *Process) addChild(pid int32) {
	r, there := proc.RelativesOf(pid)
	if !there { // its parent has the kernel reap it
		return
	}
	c := &Child{Pid: pid, Group: r.Group, Session: r.Session}
	if ws, ended := proc.Zombie(pid); ended {
		c.Status = new(uint32(ws))
	}
	p.Children = append(p.Children, c)
}

// checkZombies fails if the PID of a child that has ended is in use.
func (r *Restorer) checkZombies() error {
	for _, c := range r.Children {
		if _, taken := proc.RelativesOf(c.Pid); taken && c.Status != nil {
			return fmt.Errorf("the PID of its exited child %d is in use", c.Pid)
		}
	}
	return nil
}

// makeZombies gives it the children that have ended, unless it has them.
func (r *Restorer) makeZombies() error {
	for _, c := range r.Children {
		if err := r.removeUnfinished(c); err != nil {
			return err
		}
		if _, has := proc.RelativesOf(c.Pid); !has && c.Status != nil {
			if err := r.p.Zombie(r.ctx, int(c.Pid), unix.WaitStatus(*c.Status)); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeUnfinished kills and reaps a child that an interrupted makeZombies has left alive.
func (r *Restorer) removeUnfinished(c *Child) error {
	if !r.repeats || c.Status == nil {
		return nil
	}
	if own, _ := proc.RelativesOf(c.Pid); int(own.Parent) != r.p.PID || own.State == 'Z' {
		return nil
	}
	_ = unix.Kill(int(c.Pid), unix.SIGKILL) // only its frozen parent can reap it
	_, err := r.p.Main().Call("", unix.SYS_WAIT4, c.Pid, 0, 0, 0)
	return err
}
