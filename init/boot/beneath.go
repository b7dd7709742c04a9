package boot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// servedPoll is how often a session beneath CFS checks whether its disks must become read-only.
const servedPoll = 50 * time.Millisecond

// Beneath describes the node that exports its own root by CFS. A session there that cannot enter the process space
// sees the disks directly. CFS would miss or overwrite its writes, so it gets the disks read-only.
type Beneath struct {
	// Served reports whether CFS serves the disks or may start to at any moment.
	Served func() bool
	// Writable lists the directories that nobody uses through CFS.
	Writable []string
	// DaemonMounts is the directory with the mounts of the cfs daemon, which a session must not keep busy.
	DaemonMounts string
	// Mark is a directory that is a mount point in a session's namespace until its disks are read-only.
	Mark string
}

// run runs the session cmd in a mount namespace of its own, and waits for it. The console is the last resort for
// repairs, so the session also runs, with a warning, if the disks cannot be protected.
func (b *Beneath) run(cmd *exec.Cmd) error {
	return sys.OnThread(func() error {
		last := ""
		say := func(text string) {
			if text != last {
				last = text
				_, _ = fmt.Fprintf(cmd.Stderr, "%s\r\n", text)
			}
		}
		warn := func(err error) {
			say("Do not write files in this login: CFS may miss or overwrite them (" + cut(err.Error()) + ").")
		}
		disks, err := b.isolate()
		if err != nil {
			warn(err)
			return cmd.Run()
		}
		protect := func() bool {
			if !b.Served() {
				return false
			}
			err := b.makeReadOnly(disks)
			if err != nil {
				warn(err)
			}
			return err == nil
		}
		protected := protect()
		say("This login bypasses CFS, so its disks are read-only once this machine is a node. " +
			"To write, log in again or use `onnode`; for repairs, `mount -o remount,bind,rw /`.")
		if err := cmd.Start(); err != nil {
			return err
		}
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		for ; !protected; protected = protect() {
			select {
			case err := <-ended:
				return err
			case <-time.After(servedPoll):
			}
		}
		return <-ended
	})
}

// isolate gives the calling thread a mount namespace, and returns the mount points of the disks that CFS may serve.
func (b *Beneath) isolate() (disks []string, err error) {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return nil, os.NewSyscallError("unshare", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return nil, os.NewSyscallError("mount", err)
	}
	_ = unix.Unmount(b.DaemonMounts, unix.MNT_DETACH) // it is missing until the daemon starts
	table, err := os.ReadFile("/proc/thread-self/mountinfo")
	for _, dir := range append([]string{b.Mark}, b.Writable...) {
		err = errors.Join(err, os.MkdirAll(dir, 0o700), unix.Mount(dir, dir, "", unix.MS_BIND|unix.MS_REC, ""))
	}
	return b.disks(proc.Mounts(string(table))), err
}

// disks returns the mount points of the disks that CFS may serve.
func (b *Beneath) disks(mounts []proc.Mount) (dirs []string) {
	for _, m := range mounts {
		if slices.Contains([]string{"ext2", "ext3", "ext4", "xfs", "btrfs"}, m.Kind) &&
			!slices.ContainsFunc(b.Writable, func(dir string) bool { return strings.HasPrefix(m.Dir+"/", dir+"/") }) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// ProtectAll makes the disks read-only for all sessions, including processes that outlive their sessions.
// Its error names a process that prevents this.
func (b *Beneath) ProtectAll() error {
	var failed, writer error
	for _, pid := range proc.Others() {
		table, _ := proc.File(pid, "mountinfo") // empty if the process has ended
		mounts := proc.Mounts(string(table))
		if !slices.ContainsFunc(mounts, func(m proc.Mount) bool { return m.Dir == b.Mark }) {
			continue
		}
		disks := b.disks(mounts)
		err := sys.InMounts(pid, func() error { return b.makeReadOnly(disks) })
		if err == nil {
			continue
		}
		who := fmt.Sprintf("process %d (%s) bypasses CFS", pid, proc.Program(pid))
		failed = fmt.Errorf("%s: %w", who, err)
		mounts = slices.DeleteFunc(mounts, func(m proc.Mount) bool { return !slices.Contains(disks, m.Dir) })
		if path := writtenFile(pid, mounts); path != "" {
			writer = fmt.Errorf("%s and has %q open for writing", who, path)
		}
	}
	return cmp.Or(writer, failed)
}

// writtenFile returns the path of a file in one of the mounts that a process has open for writing, or "".
func writtenFile(pid int, mounts []proc.Mount) string {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // none if the process has ended
	for _, fd := range fds {
		info, _ := proc.File(pid, fmt.Sprint("fdinfo/", fd))
		flags, _ := strconv.ParseUint(string(proc.Field(info, "flags")), 8, 32)
		mountID := string(proc.Field(info, "mnt_id"))
		if flags&unix.O_ACCMODE != unix.O_RDONLY &&
			slices.ContainsFunc(mounts, func(m proc.Mount) bool { return m.ID == mountID }) {
			path, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
			return path
		}
	}
	return ""
}

// makeReadOnly makes mounts read-only, but not their file systems. It fails while a file is open for writing.
func (b *Beneath) makeReadOnly(dirs []string) (failed error) {
	for _, dir := range dirs {
		err := unix.MountSetattr(unix.AT_FDCWD, dir, 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("make %s read-only: %w", dir, err))
		}
	}
	if failed == nil {
		_ = unix.Unmount(b.Mark, unix.MNT_DETACH) // the session and ProtectAll may both get here
	}
	return failed
}

// outside runs a session outside the process space on a terminal, and waits for it.
func (s Space) outside(ctx context.Context, tty *os.File, argv, env []string) error {
	if s.Beneath == nil {
		return onTerminal(ctx, tty, argv, env)
	}
	cmd := terminalCommand(ctx, tty, argv, env)
	if err := s.Beneath.run(cmd); cmd.ProcessState == nil {
		return err
	}
	return nil
}
