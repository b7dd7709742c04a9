package proctab

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
)

// loadNow is the load with what levelling decides by.
func (n *Node) loadNow() (*api.Load, error) {
	l, err := n.load.read()
	if err != nil {
		return nil, err
	}
	if l.Running, _, err = n.RunQueue(); err != nil {
		return nil, errno.New(errno.Other, "loads", l.Node, "%w", err)
	}
	l.Speed, l.CPUPressure, l.MemPressure = n.speed(), n.load.pressure("cpu"), n.load.pressure("memory")
	if n.Levelling != nil {
		l.Levelling = new(bool)
		*l.Levelling, l.Offers = n.Levelling()
	}
	return l, nil
}

// RunQueue is how many tasks are runnable at this moment, and on how many CPUs. Where nodes share a kernel these are
// the tasks of this node's users.
func (n *Node) RunQueue() (running, on int, err error) {
	if n.load.own {
		_, err := n.Runnable(func(_ *api.Process, threads int) { running += threads })
		return running, cpus(), err
	}
	b, err := os.ReadFile(n.load.root + "/loadavg")
	if err != nil {
		return 0, 0, err
	}
	running, ok := parseLoadavg(b, new(api.Load))
	if !ok {
		return 0, 0, fmt.Errorf("%s/loadavg does not have the format of proc(5)", n.load.root)
	}
	return running, cpus(), nil
}

// Recent is api.Load.Recent, which costs nothing to ask for.
func (n *Node) Recent() float64 {
	n.load.mu.Lock()
	defer n.load.mu.Unlock()
	return n.load.recent
}

// Runnable calls f for each process with a PID of the cluster that has runnable threads, and returns how many it has
// looked at. f gets what is in stat(5), with the age on this node, and must not keep the pointer.
func (n *Node) Runnable(f func(p *api.Process, threads int)) (int, error) {
	r, self := n.reader, id.PID(os.Getpid())
	s, err := r.get(0)
	if err != nil {
		return 0, err
	}
	defer r.put(0, s)
	pids, err := r.pids()
	if err != nil {
		return 0, err
	}
	c, err := now()
	if err != nil {
		return 0, err
	}
	var p api.Process
	for _, pid := range pids {
		if pid.Home() == 0 || pid == self || r.hidden(pid) || r.stat(s, pid, "stat", &p) != nil {
			continue
		}
		threads := 0
		if p.Threads > 1 {
			threads = n.load.threads(s, pid, func(state string) bool { return state == "R" })
		} else if p.State == "R" {
			threads = 1
		}
		if threads > 0 {
			p.Age = max(0, c.boot-int64(p.StartTicks)*tickMS)
			f(&p, threads)
		}
	}
	return len(pids), nil
}

// cpus is how many this node may use now.
func cpus() int {
	var set unix.CPUSet
	if unix.SchedGetaffinity(os.Getpid(), &set) != nil { // more than the set holds
		return runtime.NumCPU()
	}
	return set.Count()
}

// speed is that of the first CPU in MHz: the highest, or without cpufreq the present one. 0 is not known.
func speed(root string) int {
	b, _ := os.ReadFile("/sys/devices/system/cpu/cpu0/cpufreq/cpuinfo_max_freq")
	if khz, err := strconv.Atoi(string(bytes.TrimSpace(b))); err == nil {
		return khz / 1000
	}
	b, _ = os.ReadFile(root + "/cpuinfo")
	return whole(proc.Field(b, "cpu MHz\t\t"))
}

// pressure is "some avg10" of a resource (Documentation/accounting/psi.rst); 0 if the kernel does not tell.
func (m *loadMeter) pressure(of string) int {
	path := m.root + "/pressure/" + of
	if m.own {
		path = os.Getenv(keeper.CgroupEnv) + "/" + of + ".pressure"
	}
	b, _ := os.ReadFile(path)
	return whole(bytes.TrimPrefix(b, []byte("some avg10=")))
}

// whole is what a number has before its point, or 0.
func whole(b []byte) int {
	b, _, _ = bytes.Cut(b, []byte("."))
	n, _ := strconv.Atoi(string(b))
	return n
}
