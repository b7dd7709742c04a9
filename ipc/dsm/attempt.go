package dsm

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/vproc/inject"
)

// attemptPrefix and a process ID are the path of an attempt.
const attemptPrefix = keeper.RunDir + "/dsm.attempt."

// attempt is the record of a process that this package is changing. The process is parked, so it does not run if iod
// is killed. The next iod removes what the process has gained, and lets it repeat its call.
type attempt struct {
	State  *inject.State
	Before *resources // nil once the change is complete
}

// resources is what an attempt can change in a process.
type resources struct {
	FDs      []int // sorted
	Mapped   windows
	Dumpable bool
}

func attemptPath(pid int) string { return fmt.Sprint(attemptPrefix, pid) }

// saveAttempt atomically replaces the record of a process.
func saveAttempt(p *inject.Process, before *resources) error {
	text, _ := json.Marshal(attempt{p.State(), before}) // it has only numbers and bytes
	path := attemptPath(p.PID)
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// change calls f as an attempt, and releases the process. If the previous iod has left an attempt, change undoes that
// instead, because the process may be in a call that is not the program's.
func change(p *inject.Process, f func(*inject.Process) error) (err error) {
	var left attempt
	text, _ := os.ReadFile(attemptPath(p.PID)) // usually there is none
	if !p.Abandoned() || json.Unmarshal(text, &left) != nil {
		if err = beginAttempt(p); err == nil {
			err = f(p)
		}
	} else if p.Recover(left.State) && left.Before != nil {
		err = left.Before.restore(p)
	}
	err = cmp.Or(err, p.Tidy(), saveAttempt(p, nil), p.Unpark())
	_ = os.Remove(attemptPath(p.PID)) // fails only if there is none
	return cmp.Or(err, p.Release())
}

func beginAttempt(p *inject.Process) error {
	before, err := resourcesOf(p)
	if err == nil {
		err = saveAttempt(p, before)
	}
	if err != nil {
		return fmt.Errorf("record the state of the process: %w", err)
	}
	ours := statusOf(os.Getpid(), "Seccomp_filters")[0] + 1 // with that of the process space
	return p.Park(slices.ContainsFunc(p.Threads, func(t *inject.Thread) bool {
		return statusOf(t.TID, "Seccomp_filters")[0] > ours
	}))
}

func resourcesOf(p *inject.Process) (*resources, error) {
	fds, err1 := proc.Numbers(fmt.Sprintf("/proc/%d/fd", p.PID))
	maps, err2 := proc.File(p.PID, "maps")
	dumpable, err3 := p.Main().Call("", unix.SYS_PRCTL, unix.PR_GET_DUMPABLE)
	slices.Sort(fds)
	r := &resources{FDs: fds, Dumpable: dumpable == 1}
	for line := range bytes.Lines(maps) {
		addresses, _, _ := bytes.Cut(line, []byte{' '})
		from, to, _ := strings.Cut(string(addresses), "-")
		start, _ := strconv.ParseUint(from, 16, 64) // the kernel has written it
		end, _ := strconv.ParseUint(to, 16, 64)
		if last := len(r.Mapped) - 1; last >= 0 && r.Mapped[last].End == start {
			r.Mapped[last].End = end
		} else {
			r.Mapped = append(r.Mapped, window{Start: start, End: end})
		}
	}
	return r, cmp.Or(err1, err2, err3)
}

// restore removes what a process has gained. It removes nothing if another process can have added it.
func (r *resources) restore(p *inject.Process) error {
	now, err := resourcesOf(p)
	if err = cmp.Or(err, checkUnshared(p.PID, p.PID)); err != nil {
		return err
	}
	var b inject.Batch
	for _, fd := range now.FDs {
		if _, had := slices.BinarySearch(r.FDs, fd); !had && mayBeLent(p.PID, fd) {
			b.Try(unix.SYS_CLOSE, fd)
		}
	}
	for _, w := range r.Mapped {
		now.Mapped = now.Mapped.without(w.Start, w.End)
	}
	for _, w := range now.Mapped {
		b.Try(unix.SYS_MUNMAP, w.Start, w.End-w.Start)
	}
	if r.Dumpable {
		b.Try(unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 1)
	}
	return p.Main().Run(&b)
}

// mayBeLent reports whether a descriptor is of a kind that lend.go creates. io_uring(7) can add others, such as
// connections, to a process that does not run.
func mayBeLent(pid, fd int) bool {
	path := fmt.Sprintf("/proc/%d/fd/%d", pid, fd)
	link, _ := os.Readlink(path) // fails only if the process was killed
	if strings.HasPrefix(link, "socket:") {
		protocol := make([]byte, 32)
		n, err := unix.Getxattr(path, "system.sockprotoname", protocol)
		return err == nil && string(protocol[:n]) == "UNIX\x00" // not UNIX-STREAM
	}
	var fs unix.Statfs_t
	return strings.Contains(link, "userfaultfd") || unix.Statfs(path, &fs) == nil && fs.Type == unix.TMPFS_MAGIC
}

// undoAttempts starts to release the processes that the previous iod has left parked.
func (s *Service) undoAttempts() {
	paths, _ := filepath.Glob(attemptPrefix + "*") // the pattern is valid
	for _, path := range paths {
		if pid, err := strconv.Atoi(strings.TrimPrefix(path, attemptPrefix)); err == nil {
			s.tasks.Go(func() { s.undoAttempt(pid) })
		}
	}
}

// undoAttempt tries until the process is released or has exited. A debugger can delay that.
func (s *Service) undoAttempt(pid int) {
	left := func() bool { return unix.Access(attemptPath(pid), unix.F_OK) == nil }
	for range retry.Until(s.ctx, time.Millisecond, time.Second) {
		_ = s.stop(s.ctx, pid, left, nil, func(*inject.Process) error { return nil }) // the record shows the outcome
		if stateOf(pid) == 0 {
			_ = os.Remove(attemptPath(pid))
		}
		if !left() {
			return
		}
	}
}
