package image

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/usage"
)

const (
	// smallJump is by how much the clocks of a process may jump ahead, as when it had no processor. A migration also
	// waits that long for a target whose clock is behind.
	smallJump = 100 * time.Millisecond
	// maxSaveSkew is the longest wait of a restart for a member that was saved later than the first one.
	maxSaveSkew = 10 * time.Second
)

// bootOffset returns the offset of a task's CLOCK_BOOTTIME in ticks.
func bootOffset(task int) int64 {
	text, _ := proc.File(task, "timens_offsets") // a kernel without time namespaces has no such file
	return usage.BootOffset(text)
}

// takeEpoch describes the boot clock and the start time.
func (s *Snapshot) takeEpoch() error {
	offset := bootOffset(s.p.Task())
	started, err := usage.Started(s.p.PID)
	s.Epoch = &Epoch{Boot: usage.BootEpoch() - offset, Start: started + offset}
	return err
}

// passed is the time that has gone by for the process since it was described: none, if it was in a file.
func (r *Restorer) passed() time.Duration {
	if r.move == nil {
		return 0
	}
	return max(time.Since(time.Unix(0, r.Realtime)), 0)
}

// ceilTick rounds up to whole ticks.
func ceilTick(d time.Duration) time.Duration {
	if whole := d.Truncate(usage.Tick); whole < d {
		return whole + usage.Tick
	}
	return d.Truncate(usage.Tick)
}

// chooseOffset returns the offset for a boot clock, and the time to wait before it may be read. With an offset below
// least the clock would go back. The offset is wanted, unless the wait would exceed maxWait.
func chooseOffset(wanted, least, maxWait time.Duration) (offset, wait time.Duration) {
	if least-wanted > maxWait {
		return ceilTick(least), 0
	}
	return wanted, max(least-wanted, 0)
}

// bootClockOffset returns the offset with which CLOCK_BOOTTIME continues. After a migration the clock has its old
// epoch. After a restart it omits the time in the file, which is the same for all members of a job.
func (r *Restorer) bootClockOffset() (time.Duration, error) {
	least := time.Duration(r.Boottime) - sys.Boottime()
	if r.Epoch == nil || !sys.Can(unix.CAP_SYS_TIME) {
		return least + r.passed(), nil
	}
	wanted, maxWait := time.Duration(usage.BootEpoch()-r.Epoch.GetBoot())*usage.Tick, smallJump
	if r.job != nil {
		wanted, maxWait = wanted-r.job.Commons.timeInFile(wanted-ceilTick(least)), maxSaveSkew
	} else if r.move == nil {
		wanted = ceilTick(least)
	}
	offset, wait := chooseOffset(wanted, least, maxWait)
	if wait == 0 {
		return offset, nil
	}
	return offset, retry.Pause(r.ctx, wait)
}

// timeInFile returns the argument of its first call.
func (c *Commons) timeInFile(d time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inFile == nil {
		c.inFile = &d
	}
	return *c.inFile
}

// setClocks has those that began with the start of a machine go on from where they were; see time_namespaces(7).
func (r *Restorer) setClocks() error {
	boot, err := r.bootClockOffset()
	if err != nil {
		return err
	}
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		return err
	}
	monotonicNow, bootNow := time.Duration(now.Nano()), sys.Boottime()
	monotonic := boot + time.Duration(r.Monotonic-r.Boottime) + bootNow - monotonicNow

	ours, _ := os.Readlink("/proc/self/ns/time")
	its, _ := os.Readlink(pathOf(r.p.PID, "ns/time"))
	goesBack := monotonicNow < time.Duration(r.Monotonic) || bootNow < time.Duration(r.Boottime)
	differs := monotonic.Abs() > smallJump || boot.Abs() > smallJump || r.Epoch != nil && boot != 0
	// In a container that may not set them, they may jump ahead, as after a sleep of the machine.
	if its != ours || goesBack || differs && sys.Can(unix.CAP_SYS_TIME) {
		return r.enterTimeNamespace(monotonic, boot)
	}
	return nil
}

// enterTimeNamespace gives the process a new time namespace with these offsets.
func (r *Restorer) enterTimeNamespace(monotonic, boot time.Duration) error {
	const what = "set up its time namespace"
	main := r.p.Main()
	if _, err := main.Call(what, unix.SYS_UNSHARE, unix.CLONE_NEWTIME); err != nil {
		return err
	}
	m, o := unix.NsecToTimespec(int64(monotonic)), unix.NsecToTimespec(int64(boot))
	offsets := fmt.Sprintln(unix.CLOCK_MONOTONIC, m.Sec, m.Nsec) + fmt.Sprintln(unix.CLOCK_BOOTTIME, o.Sec, o.Nsec)
	if err := os.WriteFile(pathOf(r.p.PID, "timens_offsets"), []byte(offsets), 0); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	ns, err := main.Call(what, unix.SYS_OPENAT, unix.AT_FDCWD, "/proc/self/ns/time_for_children", unix.O_RDONLY)
	if err != nil {
		return err
	}
	var b inject.Batch
	b.Call(what, unix.SYS_SETNS, ns, unix.CLONE_NEWTIME)
	b.Call(what, unix.SYS_CLOSE, ns)
	return main.Run(&b)
}
