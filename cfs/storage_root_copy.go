package cfs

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
	// copyDir is where withDisk mounts.
	copyDir = keeper.RunDir + "/new-root"
	// progressTime is how often the copy says how far it is.
	progressTime = 5 * time.Second
	// maxSaid is how many bytes of a program's complaint are told.
	maxSaid = 200
)

// copyRoot formats a device, and fills it with the root of this machine. No service has started, so the files are as
// at its last end.
func (r *Root) copyRoot(ctx context.Context, device string, disk api.SharedDisk) error {
	dirs, err := r.rootParts()
	if err != nil {
		return err
	}
	size := usedMiB(dirs...)
	r.tell("formats "+device+" for the root", nil, "")
	if err := runPipeline(ctx, nil, []string{"/sbin/mkfs.ext4", "-q", "-F", "-e", "remount-ro", "-E", "nodiscard",
		"-b", "4096", "-L", labelCopying, "-U", disk.UUID, device}); err != nil {
		return err
	}
	if err := withDisk(device, disk.Options, func(to string) error {
		pack, unpack := tarCommands(dirs, append(BareDirs(r.StateDir), "/tmp"), to)
		defer r.tellCopy(ctx, device, fmt.Sprintf("/proc/self/task/%d/root%s", unix.Gettid(), to), size)()
		// Status 1 says that a file has changed meanwhile, as the directories of this daemon do: tar(1).
		var exit *exec.ExitError
		if err := runPipeline(ctx, nil, pack, unpack); err != nil && (!errors.As(err, &exit) || exit.ExitCode() != 1) {
			return fmt.Errorf("copy some %d MiB there: %w", size, err)
		}
		me := r.Cluster.Identity()
		if os.Remove(filepath.Join(to, claimFile)) != nil { // else it was restored from such a disk
			err = keepOwn(to, r.Cluster.Self(), r.LocalFiles)
		}
		return errors.Join(err, claim(to, me.ID, me.Name))
	}); err != nil {
		return err
	}
	return runPipeline(ctx, nil, []string{"/sbin/e2label", device, labelRoot})
}

// tellCopy says how many of size MiB have come to a directory, until stop is called.
func (r *Root) tellCopy(ctx context.Context, device, dir string, size uint64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for range retry.Until(ctx, progressTime, progressTime) {
			done := fmt.Sprintf("%d of some %d MiB", usedMiB(dir), size)
			r.Log.Info("copying the root", "op", "root", "to", device, "done", done) // the console shows it
			r.mu.Lock()
			r.status = api.PartInfo{Does: "copies its root to " + device + ": " + done}
			r.mu.Unlock()
		}
	})
	return func() { cancel(); wg.Wait() }
}

// rootParts is / and the disks that fstab(5) gives to no node in particular, such as /usr and /home.
func (r *Root) rootParts() ([]string, error) {
	text, err := whole.Read("/etc/fstab", fstab.MaxSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	table, err := os.ReadFile("/proc/self/mountinfo")
	return r.partsOf(string(text), proc.Mounts(string(table))), err
}

func (r *Root) partsOf(text string, mounted []proc.Mount) []string {
	lines, _ := fstab.Parse(text) // the others are not mounted
	dirs := []string{"/"}
	for _, dir := range slices.Sorted(slices.Values(disks(mounted))) {
		if i := slices.IndexFunc(lines, at(dir)); i >= 0 && lines[i].Node() == 0 && !lines[i].Has(fstab.OptionLocal) &&
			topMount(mounted, dir).Kind != "vfat" && !slices.ContainsFunc(BareDirs(r.StateDir), above(dir)) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// tarCommands copy the file systems at dirs to the same places below to, but for what is in the directories empty.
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

// usedMiB is how much the file systems at some directories hold.
func usedMiB(dirs ...string) (used uint64) {
	for _, dir := range dirs {
		if st := (unix.Statfs_t{}); unix.Statfs(dir, &st) == nil {
			used += (st.Blocks - st.Bfree) * uint64(st.Bsize) >> 20
		}
	}
	return used
}

// withDisk calls f on a thread that alone has the ext4 of a device mounted, so that this ends with the daemon. Without
// an error, what f has written is on the disk.
func withDisk(device, options string, f func(dir string) error) error {
	return sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("unshare the mounts: %w", err)
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("stop the sharing of mounts: %w", err)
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

// runPipeline runs programs, each with the output of the one before as its input, and tells the failure of the last
// one that has any. They see the mounts of the calling thread, and end with the daemon.
func runPipeline(ctx context.Context, input *os.File, commands ...[]string) (err error) {
	runtime.LockOSThread() // Pdeathsig goes by the thread
	defer runtime.UnlockOSThread()
	var said firstWords
	cmd := exec.CommandContext(ctx, commands[0][0], commands[0][1:]...)
	cmd.Stderr, cmd.SysProcAttr = &said, &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if input != nil {
		cmd.Stdin = input
	}
	var next, output *os.File
	if len(commands) > 1 {
		next, output, err = os.Pipe()
		cmd.Stdout = output
	}
	if err == nil {
		_ = sys.Ordinary(func() { err = cmd.Start() }) // else it runs as the daemon does
	}
	if _, _ = input.Close(), output.Close(); err != nil {
		_ = next.Close()
		return err
	}
	if next != nil {
		err = runPipeline(ctx, next, commands[1:]...)
	}
	if failed := cmd.Wait(); err == nil && failed != nil {
		line, _, _ := bytes.Cut(bytes.TrimSpace(said), []byte("\n"))
		err = fmt.Errorf("%s (%s: %w)", line, cmd.Path, failed)
	}
	return err
}

// firstWords keeps maxSaid bytes.
type firstWords []byte

func (w *firstWords) Write(b []byte) (int, error) {
	*w = append(*w, b[:min(len(b), maxSaid-len(*w))]...)
	return len(b), nil
}
