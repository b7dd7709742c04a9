package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/mounts"
	"ssi/cfs/rpc"
	"ssi/internal/api"
	"ssi/internal/fstab"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

const (
	// copyDir is the mount point for withDisk.
	copyDir = keeper.RunDir + "/new-root"
	// progressInterval is how often the progress of the copy is reported.
	progressInterval = 5 * time.Second
	// maxStderr is the number of bytes of a command's error output that are reported.
	maxStderr = 200
)

// copyRoot formats a device and copies this machine's root to it. No service has started yet, so the files are as they
// were at the last shutdown.
func (rc *rootCreator) copyRoot(ctx context.Context, device string, disk api.SharedDisk) error {
	dirs, err := rc.sourceDirs()
	if err != nil {
		return err
	}
	size := usedMiB(dirs...)
	rc.report("formats " + device + " for the root")
	if err := runPipeline(ctx, nil, []string{"/sbin/mkfs.ext4", "-q", "-F", "-e", "remount-ro", "-E", "nodiscard",
		"-b", "4096", "-L", labelCopying, "-U", disk.UUID, device}); err != nil {
		return err
	}
	if err := withDisk(device, disk.Options, func(to string) error {
		pack, unpack := tarCommands(dirs, append(mounts.BareDirs(rc.stateDir), "/tmp"), to)
		defer rc.reportProgress(ctx, device, fmt.Sprintf("/proc/self/task/%d/root%s", unix.Gettid(), to), size)()
		// tar(1) exits with 1 if a file changed while it was read, as this daemon's directories do.
		var exit *exec.ExitError
		if err := runPipeline(ctx, nil, pack, unpack); err != nil && (!errors.As(err, &exit) || exit.ExitCode() != 1) {
			return fmt.Errorf("copy about %d MiB: %w", size, err)
		}
		me := rc.cluster.Identity()
		// A root with a claim was restored from such a disk, so its node-local files are already in place.
		if os.Remove(filepath.Join(to, mounts.ClaimFile)) != nil {
			err = errors.Join(mounts.InitRoot(to), mounts.RelocateLocalPaths(to, rc.cluster.Self(), rc.localFiles))
		}
		return errors.Join(err, mounts.Claim(to, me.ID, me.Name))
	}); err != nil {
		return err
	}
	return runPipeline(ctx, nil, []string{"/sbin/e2label", device, labelRoot})
}

// reportProgress periodically reports how much of size MiB has been copied to dir, until stop is called.
func (rc *rootCreator) reportProgress(ctx context.Context, device, dir string, size uint64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for range retry.Until(ctx, progressInterval, progressInterval) {
			done := fmt.Sprintf("%d of about %d MiB", usedMiB(dir), size)
			rc.log.Info("copying the root", "op", "root", "to", device, "done", done) // shown on the console
			rc.progress("copies its root to " + device + ": " + done)
		}
	})
	return func() { cancel(); wg.Wait() }
}

// sourceDirs returns / and the disks that fstab assigns to no particular node, such as /usr and /home.
func (rc *rootCreator) sourceDirs() ([]string, error) {
	text, err := whole.Read("/etc/fstab", fstab.MaxSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	table, err := os.ReadFile("/proc/self/mountinfo")
	return rc.selectSourceDirs(string(text), proc.Mounts(string(table))), err
}

func (rc *rootCreator) selectSourceDirs(text string, mounted []proc.Mount) []string {
	lines, _ := fstab.Parse(text) // invalid lines are never mounted
	dirs := []string{"/"}
	for _, dir := range slices.Sorted(slices.Values(mounts.DiskDirs(mounted))) {
		i := slices.IndexFunc(lines, mounts.LineAt(dir))
		if i >= 0 && lines[i].Node() == 0 && !lines[i].Has(fstab.OptionLocal) &&
			mounts.Top(mounted, dir).Kind != "vfat" &&
			!slices.ContainsFunc(mounts.BareDirs(rc.stateDir), mounts.AtOrAbove(dir)) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// tarCommands returns a pipeline that copies the file systems at dirs to the same paths below to. It omits the
// contents of the directories in empty.
func tarCommands(dirs, empty []string, to string) (pack, unpack []string) {
	all := []string{"/bin/tar", "--file=-", "--blocking-factor=512", "--numeric-owner", "--acls", "--xattrs",
		"--xattrs-include=*"}
	pack = slices.Concat(all, []string{"--create", "--sparse", "--one-file-system", "--warning=none", "--anchored",
		"--directory=/"})
	for _, dir := range empty {
		pack = append(pack, "--exclude=."+filepath.Join(dir, "*"))
	}
	for _, dir := range dirs {
		pack = append(pack, "--exclude=."+filepath.Join(dir, rpc.StateDir), "."+dir)
	}
	return pack, slices.Concat(all, []string{"--extract", "--warning=none", "--directory=" + to})
}

// usedMiB returns the total space used by the file systems at dirs.
func usedMiB(dirs ...string) (used uint64) {
	for _, dir := range dirs {
		if st := (unix.Statfs_t{}); unix.Statfs(dir, &st) == nil {
			used += (st.Blocks - st.Bfree) * uint64(st.Bsize) >> 20
		}
	}
	return used
}

// withDisk mounts an ext4 device in a private namespace, which disappears if the daemon dies, and calls f there. On
// success, the writes of f are on the disk.
func withDisk(device, options string, f func(dir string) error) error {
	return sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("unshare the mounts: %w", err)
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("disable mount propagation: %w", err)
		}
		if err := mountDevice(device, copyDir, api.SharedDisk{Kind: "ext4", Options: options}); err != nil {
			return err
		}
		top, err := os.Open(copyDir)
		if err == nil {
			err = errors.Join(f(copyDir), unix.Syncfs(int(top.Fd())), top.Close())
		}
		if err = errors.Join(err, unix.Unmount(copyDir, unix.MNT_DETACH)); err != nil {
			return fmt.Errorf("%s: %w", device, err)
		}
		return nil
	})
}

// runPipeline runs commands as a pipeline and returns the error of the last one that failed. The commands see the
// calling thread's mounts and die with the daemon.
func runPipeline(ctx context.Context, input *os.File, commands ...[]string) (err error) {
	runtime.LockOSThread() // Pdeathsig fires when the parent thread exits
	defer runtime.UnlockOSThread()
	var stderr headBuffer
	cmd := exec.CommandContext(ctx, commands[0][0], commands[0][1:]...)
	cmd.Stderr, cmd.SysProcAttr = &stderr, &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if input != nil {
		cmd.Stdin = input
	}
	var next, output *os.File
	if len(commands) > 1 {
		next, output, err = os.Pipe()
		cmd.Stdout = output
	}
	if err == nil {
		_ = sys.Ordinary(func() { err = cmd.Start() }) // on failure, the daemon's priority is inherited
	}
	if _, _ = input.Close(), output.Close(); err != nil {
		_ = next.Close()
		return err
	}
	if next != nil {
		err = runPipeline(ctx, next, commands[1:]...)
	}
	if failed := cmd.Wait(); err == nil && failed != nil {
		line, _, _ := bytes.Cut(bytes.TrimSpace(stderr), []byte("\n"))
		err = fmt.Errorf("%s (%s: %w)", line, cmd.Path, failed)
	}
	return err
}

// headBuffer keeps the first maxStderr bytes written to it.
type headBuffer []byte

func (w *headBuffer) Write(b []byte) (int, error) {
	*w = append(*w, b[:min(len(b), maxStderr-len(*w))]...)
	return len(b), nil
}
