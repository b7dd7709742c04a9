package standin

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// tidyPause is the least time between two looks at who needs stand-ins.
const tidyPause = time.Second

// look has tidy look soon.
func (m *Maker) look() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// tidy ends stand-ins that nobody needs any more, until Close.
func (m *Maker) tidy() {
	for {
		select {
		case <-m.wake:
		case <-m.stop:
			return
		}
		m.mu.Lock()
		m.endUnneeded()
		m.mu.Unlock()
		select {
		case <-time.After(tidyPause):
		case <-m.stop:
			return
		}
	}
}

// endUnneeded ends the stand-ins, without the root, of which no process that is none has the number
// as parent, group or session.
func (m *Maker) endUnneeded() {
	pids, err := proc.Numbers("/proc")
	if err != nil {
		return
	}
	m.ended.mu.Lock()
	for _, pid := range m.ended.pids {
		if r, there := proc.RelativesOf(pid); !there || r.State == 'Z' { // else the next one has its number
			delete(m.placed, pid)
		}
	}
	m.ended.pids = nil
	m.ended.mu.Unlock()
	needed := map[int32]bool{m.root: true}
	for _, parent := range m.placed { // it has to tell of the end
		needed[parent] = true
	}
	for _, pid := range pids {
		if m.all[int32(pid)] != nil {
			continue
		}
		r, ok := proc.RelativesOf(int32(pid))
		if !ok || r.State == 'Z' { // who is to tell of it is among those of placed
			continue
		}
		needed[r.Parent], needed[r.Group], needed[r.Session] = true, true, true
	}
	for pid, s := range m.all {
		needed[pid] = needed[pid] || s.member || s.reserved || s.successor && needed[s.session]
		for s := m.all[s.parent]; needed[pid] && s != nil && !needed[s.pid]; s = m.all[s.parent] {
			needed[s.pid] = true
		}
	}
	for pid, s := range m.all {
		if !needed[pid] && (!s.mirror || m.all[s.parent] != nil || !isChild(pid, s.parent)) {
			m.end(s)
		}
	}
}

// endEarlier kills the previous daemon's placeholders that were not adopted, and waits until they have exited.
func (m *Maker) endEarlier() {
	const patience = 2 * time.Second
	end := time.Now().Add(patience)
	for {
		left := m.unclaimed()
		for _, pid := range left {
			endStandIn(pid)
		}
		switch {
		case len(left) == 0:
			return
		case time.Now().After(end):
			m.c.Log.Warn("placeholder processes of the previous daemon have not exited", "op", "standin", "pids", left)
			return
		}
		time.Sleep(time.Millisecond) // their parents, stand-ins too, are on the way
	}
}

// standIns finds all stand-ins of this node.
func standIns() []int {
	pids, _ := proc.Numbers("/proc")
	return slices.DeleteFunc(pids, func(pid int) bool { return !isStandIn(pid) })
}

// isStandIn reports whether a process runs the program of stand-ins. Its user is not
// asked: one that was about to become a user's process may be left too.
func isStandIn(pid int) bool {
	exe, err := os.Readlink("/proc/" + strconv.Itoa(pid) + "/exe")
	return err == nil && strings.HasPrefix(exe, "/memfd:"+proc.StandIn+" ")
}

func endStandIn(pid int) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(fd) }()
	if isStandIn(pid) {
		_ = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0)
	}
}

// valueOf is the value of a variable in an environment, or "".
func valueOf(env []string, name string) string {
	for _, v := range env {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

// InUse reports whether there is a stand-in beside the one that makes the others.
func (m *Maker) InUse() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.all) > 1 || len(m.all) == 1 && m.root == 0
}
