package inject

import (
	"bytes"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// lastRun is what the scheduler tells of a thread. No other place says since when it sleeps.
type lastRun struct {
	at                   time.Duration // by a clock of its processor; 0: it is not known
	switches, migrations int64
}

func lastRunOf(tid int) (l lastRun) {
	text, _ := proc.File(tid, "sched")
	if i := bytes.LastIndex(text, []byte("\n---")); i > 0 { // after its name
		text = text[i:]
	}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(line, ":")
		n, _ := strconv.ParseInt(strings.Replace(strings.TrimSpace(value), ".", "", 1), 10, 64) // ms, six decimals
		switch strings.TrimSpace(name) {
		case "se.exec_start":
			l.at = time.Duration(n)
		case "nr_voluntary_switches":
			l.switches = n
		case "se.nr_migrations":
			l.migrations = n
		}
	}
	return l
}

// asleep is a thread before it is interrupted. Its zero value is one that runs.
type asleep struct {
	lastRun
	processor int
}

func asleepOf(tid int) asleep {
	const processorAt = 39 - 3 // proc_pid_stat(5)
	l := lastRunOf(tid)
	stat, _ := proc.File(tid, "stat")
	f := proc.StatFields(stat)
	if len(f) <= processorAt || f[0] != "S" {
		return asleep{}
	}
	processor, _ := strconv.Atoi(f[processorAt])
	return asleep{l, processor}
}

// waited is for how long the thread, which has just stopped, had been asleep; in doubt less.
func (a asleep) waited(tid int) time.Duration {
	now := lastRunOf(tid)
	if a.at == 0 || now.switches != a.switches+1 { // it has run meanwhile
		return 0
	}
	if now.migrations != a.migrations {
		now.at = clockOf(a.processor)
	}
	return max(now.at-a.at, 0)
}

// clockOf reads the clock of the scheduler of a processor, by going there. Each lags by the time stolen from it.
func clockOf(processor int) time.Duration {
	var was, one unix.CPUSet
	one.Set(processor)
	if unix.SchedGetaffinity(0, &was) != nil || unix.SchedSetaffinity(0, &one) != nil {
		return 0
	}
	defer func() { _ = unix.SchedSetaffinity(0, &was) }()
	return lastRunOf(unix.Gettid()).at
}
