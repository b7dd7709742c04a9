package leveller

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/vproc/balance"
	"ssi/vproc/usage"
)

const (
	// traitTime is for how long traits are believed. What must be true for a move is asked again then.
	traitTime = 10 * time.Second
	// maxFiles is how many descriptors of a process are looked at.
	maxFiles = 256
)

// traits is what seldom changes about a process, and takes long to find out.
type traits struct {
	at         time.Time
	start      uint64
	name       string
	registered bool
	unfit      string
	mapped     uint64 // bytes of files in its memory, which are not sent
	channels   int
	before     time.Duration // balance.Task.Before
}

// look finds the registered processes that are runnable, and how many processes there are. It takes the traits of the
// last look, and returns those for the next.
func (l *Leveller) look(before map[id.PID]traits) (tasks []balance.Task, all int, next map[id.PID]traits, err error) {
	next = map[id.PID]traits{}
	all, err = l.c.Processes.Runnable(func(p *api.Process, threads int) {
		t := before[p.PID]
		if time.Since(t.at) > traitTime || t.start != p.StartTicks || t.name != p.Comm {
			t = l.traitsOf(p)
		}
		if next[p.PID] = t; t.registered {
			tasks = append(tasks, balance.Task{PID: p.PID, Start: p.StartTicks, Name: p.Comm, Threads: threads,
				Age:   time.Duration(p.Age) * time.Millisecond,
				CPU:   time.Duration(p.UserTime+p.SystemTime) * time.Millisecond,
				Guest: p.PID.Home() != l.c.Self, Bytes: p.RSS - min(p.RSS, t.mapped), Channels: t.channels,
				Before: t.before, Unfit: t.unfit})
		}
	})
	return tasks, all, next, err
}

// traitsOf takes a process that ends meanwhile for one that has nothing.
func (l *Leveller) traitsOf(p *api.Process) traits {
	t := traits{at: time.Now(), start: p.StartTicks, name: p.Comm, registered: l.c.Registered(p.PID)}
	if !t.registered {
		return t
	}
	if err := l.c.Fixed(p.PID); err != nil {
		t.unfit = err.Error()
		return t
	}
	earlier, _ := usage.Uncounted(int(p.PID))
	t.before = earlier.Age
	status, _ := proc.File(int(p.PID), "status")
	kib, _ := strconv.ParseUint(string(bytes.TrimSuffix(proc.Field(status, "RssFile"), []byte(" kB"))), 10, 64)
	t.mapped = kib << 10
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", p.PID))
	for _, fd := range fds[:min(len(fds), maxFiles)] {
		if fd <= 2 {
			continue
		}
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", p.PID, fd))
		if strings.HasPrefix(file, "socket:") || strings.HasPrefix(file, "pipe:") {
			t.channels++
		}
	}
	return t
}
