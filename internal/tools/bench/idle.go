package main

import (
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	idleBudget   = 0.5              // % of a core
	memoryBudget = 60               // MB of PSS, all roles of a node
	initBudget   = 12               // MB, PID 1
	sizeBudget   = 25               // MB
	readyBudget  = 2                // s
	idleSettle   = 20 * time.Second // a daemon frees its garbage when it has been idle
	idleWindow   = 3 * time.Second
	idleWindows  = 10
	labStarts    = 7
)

// measureIdle measures nodes that do nothing, with all daemons and in both profiles: CPU time by their cgroups, and
// memory.
func measureIdle(ctx context.Context, s *site) (_ []Result, err error) {
	s.cfs = true
	defer func() { s.cfs, err = false, errors.Join(err, s.endLab()) }()
	if err := s.startCommon(ctx, profileLAN); err != nil {
		return nil, err
	}
	e, etcdErr := startEtcd(ctx)
	if etcdErr == nil {
		defer e.close()
	}
	lan, err := s.idleCPU(ctx)
	if err != nil {
		return nil, err
	}
	lan.Figure = "idle node, share of a core (lan)"
	cpu, memory := Peer{Name: "etcd, one member"}, Peer{Name: "etcd, one member"}
	if etcdErr == nil {
		cpu.Stats, memory.Stats, etcdErr = e.idle(ctx)
		e.close()
	}
	if etcdErr != nil {
		cpu.Error, memory.Error = etcdErr.Error(), etcdErr.Error()
	}
	lan.Peers = []Peer{cpu}
	sizes, err := s.memory()
	if err != nil {
		return nil, err
	}
	sizes[len(sizes)-1].Peers = []Peer{memory}
	if err := s.endLab(); err != nil {
		return nil, err
	}
	if err := s.startCommon(ctx, profileFast); err != nil {
		return nil, err
	}
	fast, err := s.idleCPU(ctx)
	if err != nil {
		return nil, err
	}
	fast.Figure = "idle node, share of a core (fast)"
	return append([]Result{lan, fast}, sizes...), nil
}

// idleCPU samples the CPU time of the nodes of the lab that runs.
func (s *site) idleCPU(ctx context.Context) (Result, error) {
	r := Result{Unit: percent, Budgets: []Budget{{Limit: idleBudget}}}
	if err := retry.Pause(ctx, idleSettle); err != nil {
		return r, err
	}
	names := s.roleNames()
	byRole := func() ([]time.Duration, error) {
		sums := make([]time.Duration, len(names))
		for n := id.Node(1); n <= nodes; n++ {
			roles, err := s.roles(n)
			if err != nil {
				return nil, err
			}
			for i, name := range names {
				t, err := processTime(roles[name])
				if err != nil {
					return nil, err
				}
				sums[i] += t
			}
		}
		return sums, nil
	}
	before, err := byRole()
	if err != nil {
		return r, err
	}
	list, err := shares(ctx, idleWindows, func(i int) (time.Duration, error) { return s.cpuTime(id.Node(i + 1)) })
	if err != nil {
		return r, err
	}
	after, err := byRole()
	if err != nil {
		return r, err
	}
	r.Stats = statsOf(percent, list)
	r.Note = fmt.Sprintf("a sample per node and %v; by role, over all nodes:", idleWindow)
	for i, name := range names {
		r.Note += fmt.Sprintf(" %s %s%%", name, number(share(after[i]-before[i])/nodes/idleWindows))
	}
	return r, nil
}

// shares samples the CPU time that each of some things used, as shares of a core.
func shares(ctx context.Context, windows int, used func(i int) (time.Duration, error)) (list []float64, err error) {
	var before [nodes]time.Duration
	for w := range windows + 1 {
		if w > 0 {
			if err := retry.Pause(ctx, idleWindow); err != nil {
				return nil, err
			}
		}
		for i := range before {
			now, err := used(i)
			if err != nil {
				return nil, err
			}
			if w > 0 {
				list = append(list, share(now-before[i]))
			}
			before[i] = now
		}
	}
	return list, nil
}

// idle samples the CPU time and the memory of the members of etcd.
func (e *etcd) idle(ctx context.Context) (cpu, memory Stats, err error) {
	times, err := shares(ctx, idleWindows/2, func(i int) (time.Duration, error) {
		return processTime(e.members[i].cmd.Process.Pid)
	})
	if err != nil {
		return cpu, memory, err
	}
	var pss []float64
	for _, m := range e.members {
		f, err := usage(m.cmd.Process.Pid)
		if err != nil {
			return cpu, memory, err
		}
		pss = append(pss, f["Pss"])
	}
	return statsOf(percent, times), statsOf(mb, pss), nil
}

func share(used time.Duration) float64 { return 100 * float64(used) / float64(idleWindow) }

// cpuTime is the CPU time that a node of the common lab used.
func (s *site) cpuTime(n id.Node) (time.Duration, error) { return cpuOf(s.cgroup(n)) }

// cpuOf is the CPU time that a cgroup used.
func cpuOf(cgroup string) (time.Duration, error) {
	b, err := os.ReadFile(filepath.Join(cgroup, "cpu.stat"))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if v, ok := strings.CutPrefix(line, "usage_usec "); ok {
			us, err := strconv.ParseInt(strings.TrimSpace(v), 10, 64)
			return time.Duration(us) * time.Microsecond, err
		}
	}
	return 0, errors.New("cpu.stat has no usage_usec")
}

// processTime is the CPU time of a process that starts no others, by the
// scheduler's clocks of its threads; see proc_pid_schedstat in the kernel's
// Documentation/scheduler/sched-stats.
func processTime(pid int) (time.Duration, error) {
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	if err != nil || len(files) == 0 {
		return 0, errors.Join(err, errors.New("the kernel has no schedstat"))
	}
	var sum time.Duration
	for _, name := range files {
		b, err := os.ReadFile(name)
		if err != nil {
			continue // the thread ended
		}
		first, _, _ := strings.Cut(string(b), " ")
		ns, err := strconv.ParseInt(first, 10, 64)
		if err != nil {
			return 0, err
		}
		sum += time.Duration(ns)
	}
	return sum, nil
}

// footprint is the memory of a process, in MB, by the keys of proc_pid_smaps_rollup(5).
type footprint map[string]float64

func usage(pid int) (footprint, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
	if err != nil {
		return nil, err
	}
	f := footprint{}
	for line := range strings.Lines(string(b)) {
		if fields := strings.Fields(line); len(fields) == 3 && fields[2] == "kB" {
			kib, err := strconv.ParseFloat(fields[1], 64)
			if err != nil {
				return nil, err
			}
			f[strings.TrimSuffix(fields[0], ":")] = kib * 1024 / 1e6
		}
	}
	return f, nil
}

// memory is a figure per role and one for all of them, the last, over the nodes.
func (s *site) memory() ([]Result, error) {
	names := s.roleNames()
	per := make([][]footprint, len(names)+1) // role, node; the last is all of them
	for n := id.Node(1); n <= nodes; n++ {
		roles, err := s.roles(n)
		if err != nil {
			return nil, err
		}
		sum := footprint{}
		for i, name := range names {
			f, err := usage(roles[name])
			if err != nil {
				return nil, fmt.Errorf("role %s of node %d: %w", name, n, err)
			}
			per[i] = append(per[i], f)
			for key, v := range f {
				sum[key] += v
			}
		}
		per[len(names)] = append(per[len(names)], sum)
	}
	figures := []Result{{Figure: "memory of PID 1 (PSS)", Budgets: []Budget{{Limit: initBudget}}}}
	for _, name := range names[1:] {
		figures = append(figures, Result{Figure: "memory of `" + name + "` (PSS)"})
	}
	figures = append(figures,
		Result{Figure: "memory of all daemons (PSS)", Budgets: []Budget{{Limit: memoryBudget}}})
	for i := range figures {
		pick := func(key string) Stats {
			var list []float64
			for _, f := range per[i] {
				list = append(list, f[key])
			}
			return statsOf(mb, list)
		}
		figures[i].Unit, figures[i].Stats = mb, pick("Pss")
		figures[i].Note = fmt.Sprintf("RSS %s MB, anonymous %s MB", number(pick("Rss").Median),
			number(pick("Anonymous").Median))
	}
	return figures, nil
}

// measureMemory measures the memory again, after what the run did so far.
func measureMemory(_ context.Context, s *site) ([]Result, error) {
	all, err := s.memory()
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Figure += ", after load"
	}
	return all, nil
}

// measureSize measures the program on disk.
func measureSize(_ context.Context, s *site) ([]Result, error) {
	fi, err := os.Stat(s.ssi)
	if err != nil {
		return nil, err
	}
	f, err := elf.Open(s.ssi)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r := Result{Figure: "binary", Unit: mb, Budgets: []Budget{{Limit: sizeBudget}},
		Stats: statsOf(mb, []float64{float64(fi.Size()) / 1e6})}
	if f.Section(".symtab") != nil || f.Section(".debug_info") != nil || f.Section(".zdebug_info") != nil {
		r.Note = "it is not stripped: build it by `make build`"
	}
	if fi, err := os.Stat("/usr/bin/etcd"); err == nil {
		r.Peers = []Peer{{Name: "etcd", Stats: statsOf(mb, []float64{float64(fi.Size()) / 1e6})}}
	}
	return []Result{r}, nil
}

// measureLab measures how long three nodes take from nothing to UP.
func measureLab(ctx context.Context, s *site) ([]Result, error) {
	var list []time.Duration
	for range labStarts {
		began := time.Now()
		if err := s.startLab(ctx, profileFast, nodes); err != nil {
			return nil, err
		}
		list = append(list, time.Since(began))
		if err := s.endLab(); err != nil {
			return nil, err
		}
	}
	return []Result{{Figure: "lab of 3 nodes ready", Unit: seconds, Budgets: []Budget{{Limit: readyBudget}},
		Stats: samples{Durations: list}.stats(seconds)}}, nil
}
