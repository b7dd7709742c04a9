package proc

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Relatives is where a process of this node stands: fields 3 to 8 of proc_pid_stat(5).
type Relatives struct {
	State                  byte // 'R', 'S', 'T', 'Z' …
	Parent, Group, Session int32
	Terminal, Foreground   int32 // the device of its controlling terminal, or 0; and the process group that has that
}

// RelativesOf reads them; ok is false if there is no such process.
func RelativesOf(pid int32) (r Relatives, ok bool) {
	b, err := File(int(pid), "stat")
	if err != nil {
		return r, false
	}
	return parseRelatives(b)
}

// LogicalRelativesOf is RelativesOf for a daemon, and reports the daemon's own parent as 1. That is ssi's init, which
// adopts orphans even if it is not PID 1, as where systemd runs.
func LogicalRelativesOf(pid int32) (r Relatives, ok bool) {
	if r, ok = RelativesOf(pid); ok && int(r.Parent) == os.Getppid() {
		r.Parent = 1
	}
	return r, ok
}

// InForeground reports whether the group of a process is the foreground of its controlling terminal.
func (r Relatives) InForeground() bool { return r.Terminal != 0 && r.Foreground == r.Group }

// Children is those of all threads of a process: proc_tid_children(5).
func Children(pid int32) (all []int32) {
	threads, _ := Numbers(fmt.Sprintf("/proc/%d/task", pid)) // it has ended
	for _, tid := range threads {
		text, _ := File(int(pid), fmt.Sprintf("task/%d/children", tid))
		for word := range strings.FieldsSeq(string(text)) {
			child, _ := strconv.ParseInt(word, 10, 32) // the kernel has written it
			all = append(all, int32(child))
		}
	}
	return all
}

// Zombie is how a process has ended, if it has and nobody has waited for it. Only who may trace it is told that.
func Zombie(pid int32) (ws unix.WaitStatus, is bool) {
	const threadsAt, statusAt = 20 - 3, 52 - 3 // proc_pid_stat(5)
	b, _ := File(int(pid), "stat")
	f := StatFields(b)
	if len(f) <= statusAt || f[0] != "Z" || f[threadsAt] != "1" {
		return 0, false
	}
	status, err := strconv.ParseUint(f[statusAt], 10, 32)
	return unix.WaitStatus(status), err == nil
}

// StatFields returns the fields of /proc/PID/stat that follow the command name, so field n of proc_pid_stat(5) has
// index n-3. The name may contain any byte, and ends at the last parenthesis. An empty file has no fields.
func StatFields(stat []byte) []string {
	_, fields, _ := bytes.CutLast(stat, []byte(")"))
	return strings.Fields(string(fields))
}

// parseRelatives parses the contents of /proc/PID/stat.
func parseRelatives(stat []byte) (r Relatives, ok bool) {
	f := StatFields(stat)
	if len(f) < 6 {
		return r, false
	}
	r.State = f[0][0]
	for i, to := range []*int32{&r.Parent, &r.Group, &r.Session, &r.Terminal, &r.Foreground} {
		v, err := strconv.ParseInt(f[1+i], 10, 32)
		if err != nil {
			return r, false
		}
		*to = int32(v)
	}
	return r, true
}

// Others is the processes in /proc but this one and its helpers, which share its descriptor table.
func Others() []int {
	pids, _ := Numbers("/proc") // no role could have started without it
	self := os.Getpid()
	return slices.DeleteFunc(pids, func(pid int) bool {
		order, err := sys.Compare(self, pid, sys.KcmpFiles, 0, 0)
		return pid == self || order == 0 && err == nil
	})
}

// Numbers lists the processes in /proc, or the threads or descriptors in a directory task or fd, by number.
func Numbers(dir string) ([]int, error) {
	fd, err := retry(func() (int, error) { return unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0) })
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: dir, Err: err}
	}
	defer func() { _ = unix.Close(fd) }()
	var numbers []int
	var entries [8192]byte
	for {
		size, err := retry(func() (int, error) { return unix.Getdents(fd, entries[:]) })
		if size <= 0 {
			if slices.Sort(numbers); err != nil {
				return numbers, &fs.PathError{Op: "readdirent", Path: dir, Err: err}
			}
			return numbers, nil
		}
		_, _, names := unix.ParseDirent(entries[:size], -1, nil)
		for _, name := range names {
			if n, err := strconv.Atoi(name); err == nil && n >= 0 {
				numbers = append(numbers, n)
			}
		}
	}
}
