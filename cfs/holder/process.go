package holder

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Time is a time since boot in the clock ticks of proc_pid_stat(5).
type Time uint64

// Now returns the current Time.
func Now() Time { return Time(sys.Boottime() / (10 * time.Millisecond)) }

// Process identifies a process, even after its PID is reused.
type Process struct {
	PID   int
	Start Time
}

// File identifies a file as stat(2) does.
type File struct{ Dev, Ino uint64 }

// Identify returns the identity of a file without sending a request to its file system.
func Identify(dir int, path string) (File, error) {
	var x unix.Statx_t
	err := unix.Statx(dir, path, unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &x)
	return File{unix.Mkdev(x.Dev_major, x.Dev_minor), x.Ino}, err
}

// task is a process, as seen through one of its threads.
type task struct {
	Process
	tid, parent int
	uid         uint32 // real
	stopped     bool
	killed      bool // it has been sent SIGKILL
}

// ProcessOf returns the process of a thread, and its real user ID.
func ProcessOf(tid int) (Process, uint32, error) {
	t, err := readTask(tid)
	return t.Process, t.uid, err
}

// Exited reports whether the process is known to be gone.
func (p Process) Exited() bool {
	t, err := readTask(p.PID)
	return gone(err) || err == nil && t.Process != p
}

func gone(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) }

// unlessGone drops the error of a process that has exited.
func unlessGone(err error) error {
	if gone(err) {
		return nil
	}
	return err
}

func readTask(tid int) (task, error) {
	const startField = 22 - 3 // counted from the state
	t := task{tid: tid}
	status, err := proc.File(tid, "status")
	if err != nil {
		return t, err
	}
	for name, value := range map[string]any{"Tgid": &t.PID, "PPid": &t.parent, "Uid": &t.uid} {
		if _, err := fmt.Sscan(string(proc.Field(status, name)), value); err != nil {
			return t, fmt.Errorf("%s of thread %d: %w", name, tid, err)
		}
	}
	pending, _ := strconv.ParseUint(string(proc.Field(status, "ShdPnd")), 16, 64) // else none
	t.killed = pending&(1<<(unix.SIGKILL-1)) != 0
	stat, err := proc.File(t.PID, "stat")
	if err != nil {
		return t, err
	}
	fields := proc.StatFields(stat)
	if len(fields) <= startField {
		return t, fmt.Errorf("stat of process %d is truncated", t.PID)
	}
	start, err := strconv.ParseUint(fields[startField], 10, 64)
	t.Start, t.stopped = Time(start), fields[0] == "T"
	return t, err
}

// openFiles returns the files of the task's descriptors, and for each whether it is open for writing.
func (t task) openFiles() (map[File]bool, error) {
	dir := fmt.Sprintf("/proc/%d/fd/", t.tid)
	fds, err := proc.Numbers(dir)
	files := map[File]bool{}
	for _, fd := range fds {
		var link unix.Stat_t
		path := dir + strconv.Itoa(fd)
		// These calls fail for a descriptor that was just closed, or that is not on CFS.
		if file, err := Identify(unix.AT_FDCWD, path); err == nil && unix.Lstat(path, &link) == nil {
			files[file] = files[file] || link.Mode&unix.S_IWUSR != 0
		}
	}
	return files, unlessGone(err)
}

// mapsShared reports whether the task has a shared mapping of a file that is writable, or that mprotect(2) can make
// writable.
func (t task) mapsShared(file File) (bool, error) {
	maps, err := proc.File(t.tid, "maps")
	id := fmt.Sprintf("%02x:%02x %d", unix.Major(file.Dev), unix.Minor(file.Dev), file.Ino)
	for line := range strings.Lines(string(maps)) {
		f := strings.Fields(line)
		if len(f) <= 4 || !strings.HasSuffix(f[1], "s") || f[3]+" "+f[4] != id {
			continue
		}
		var link unix.Stat_t // its mode is that in which the file was opened
		if unix.Lstat(fmt.Sprintf("/proc/%d/map_files/%s", t.tid, f[0]), &link) != nil || link.Mode&unix.S_IWUSR != 0 {
			return true, nil
		}
	}
	return false, unlessGone(err)
}

// signal sends a signal to the process, and never to a later one with the same PID.
func (p Process) signal(sig unix.Signal) error {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if p.Exited() {
		err = unix.ESRCH
	}
	if err == nil {
		err = unix.PidfdSendSignal(fd, sig, nil, 0)
	}
	if fd >= 0 {
		_ = unix.Close(fd)
	}
	return unlessGone(err)
}
