package lab

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// cgroupWait is how long the kernel gets to kill or freeze all processes of a
// cgroup.
const cgroupWait = 10 * time.Second

// cgroups is the cgroup v2 tree, by a mount that is attached nowhere: it works
// on hosts that mount cgroup v1 as well, and nothing of the host changes.
type cgroups struct {
	root *os.Root
}

func openCgroups() (*cgroups, error) {
	fsfd, err := unix.Fsopen("cgroup2", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil,
			fmt.Errorf("lab: the kernel has no cgroup v2 (CONFIG_CGROUPS), or this container may not use it: %w", err)
	}
	defer unix.Close(fsfd)
	mountinfo, err := os.ReadFile("/proc/thread-self/mountinfo")
	if err != nil {
		return nil, fmt.Errorf("lab: %w", err)
	}
	for _, flag := range cgroupFlags(string(mountinfo)) {
		if err := unix.FsconfigSetFlag(fsfd, flag); err != nil {
			return nil, fmt.Errorf("lab: keep the cgroup option %s: %w", flag, err)
		}
	}
	if err := unix.FsconfigCreate(fsfd); err != nil {
		return nil, fmt.Errorf("lab: cgroup v2: %w", err)
	}
	fd, err := unix.Fsmount(fsfd, unix.FSMOUNT_CLOEXEC,
		unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOEXEC)
	if err != nil {
		return nil, fmt.Errorf("lab: mount cgroup v2: %w", err)
	}
	defer unix.Close(fd)
	root, err := os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return nil, fmt.Errorf("lab: cgroup v2: %w", err)
	}
	return &cgroups{root: root}, nil
}

func (c *cgroups) close() { _ = c.root.Close() }

// create makes the cgroup name and returns its directory, for clone3(2).
func (c *cgroups) create(name string) (*os.File, error) {
	if err := c.root.MkdirAll(name, 0o755); err != nil {
		return nil, fmt.Errorf("lab: make cgroup: %w", err)
	}
	return c.open(name)
}

func (c *cgroups) open(name string) (*os.File, error) {
	f, err := c.root.Open(name)
	if err != nil {
		return nil, fmt.Errorf("lab: cgroup: %w", err)
	}
	return f, nil
}

func (c *cgroups) set(name, file, value string) error {
	f, err := c.root.OpenFile(path.Join(name, file), os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("lab: cgroup: %w", err)
	}
	_, err = f.WriteString(value)
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return fmt.Errorf("lab: cgroup: %w", err)
	}
	return nil
}

// usage returns the CPU time of name and all below it.
func (c *cgroups) usage(name string) (time.Duration, error) {
	stat, err := c.root.ReadFile(path.Join(name, "cpu.stat"))
	var usec int64
	if err == nil {
		_, err = fmt.Sscanf(string(stat), "usage_usec %d", &usec)
	}
	return time.Duration(usec) * time.Microsecond, err
}

// kill sends SIGKILL to every process in name and below it.
func (c *cgroups) kill(name string) error { return c.set(name, "cgroup.kill", "1") }

// freeze stops or continues every process in name and below it, and returns
// when that is so.
func (c *cgroups) freeze(name string, on bool) error {
	value := "0"
	if on {
		value = "1"
	}
	if err := c.set(name, "cgroup.freeze", value); err != nil {
		return err
	}
	// A thread that waits for a frozen daemon never counts as frozen, but it cannot return to its program either.
	ticks := map[string]int{}
	return c.await(name, "frozen "+value, func() bool { return on && c.blocked(name, ticks) })
}

// blocked reports whether every thread in the freezing cgroup name, or below it, sleeps or spins in the kernel. The
// latter happens to a system call that waits for userfaultfd(2): the freeze interrupts the wait, and the page fault
// repeats. first keeps the CPU time of each runnable thread from one call to the next.
func (c *cgroups) blocked(name string, first map[string]int) bool {
	const state, stime, spinTicks = 0, 12, 10 // fields after the command, in proc_pid_stat(5)
	running := false
	err := fs.WalkDir(c.root.FS(), name, func(dir string, e fs.DirEntry, err error) error {
		if err != nil || !e.IsDir() {
			return err
		}
		tids, err := c.root.ReadFile(path.Join(dir, "cgroup.threads"))
		for tid := range bytes.FieldsSeq(tids) {
			stat, _ := os.ReadFile("/proc/" + string(tid) + "/stat") // empty if the thread has ended
			fields := proc.StatFields(stat)
			if len(fields) <= stime || fields[state] != "R" {
				continue
			}
			ticks, _ := strconv.Atoi(fields[stime])
			if _, seen := first[string(tid)]; !seen {
				first[string(tid)] = ticks
			}
			running = running || ticks < first[string(tid)]+spinTicks
		}
		return err
	})
	return err == nil && !running
}

// await waits until cgroup.events of name has the line, or enough reports true.
func (c *cgroups) await(name, line string, enough func() bool) error {
	f, err := c.root.Open(path.Join(name, "cgroup.events"))
	if err != nil {
		return err
	}
	defer f.Close()
	deadline := time.Now().Add(cgroupWait)
	buf := make([]byte, 256)
	for {
		n, err := f.ReadAt(buf, 0)
		if n == 0 && err != nil {
			return err
		}
		for l := range bytes.Lines(buf[:n]) {
			if string(bytes.TrimSpace(l)) == line {
				return nil
			}
		}
		if enough != nil && enough() {
			return nil
		}
		left := time.Until(deadline)
		if left <= 0 {
			return fmt.Errorf("lab: cgroup %s: not %q after %v", name, line, cgroupWait)
		}
		// The kernel reports each change of the file as a priority event.
		fds := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLPRI}}
		if _, err := unix.Poll(fds, int(min(left, 100*time.Millisecond).Milliseconds())+1); err != nil &&
			!errors.Is(err, unix.EINTR) {
			return fmt.Errorf("lab: cgroup %s: %w", name, err)
		}
	}
}

// remove kills what is left in name, waits for its end and removes name with all
// below it. It is no error if there is no such cgroup.
func (c *cgroups) remove(name string) error {
	err := c.kill(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = c.await(name, "populated 0", nil)
	}
	if err == nil {
		err = c.removeDirs(name)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("lab: remove cgroup %s: %w", name, err)
	}
	return nil
}

func (c *cgroups) removeDirs(name string) error {
	d, err := c.root.Open(name)
	if err != nil {
		return err
	}
	entries, err := d.ReadDir(-1)
	_ = d.Close()
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.IsDir() {
			if err := c.removeDirs(path.Join(name, e.Name())); err != nil {
				return err
			}
		}
	}
	deadline := time.Now().Add(cgroupWait)
	for {
		err := c.root.Remove(name)
		// A process that just died holds its cgroup until it is quite gone.
		if !errors.Is(err, unix.EBUSY) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(time.Millisecond)
	}
}
