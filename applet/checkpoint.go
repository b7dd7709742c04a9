package applet

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"sync"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/whole"
	"ssi/vproc/image"
)

var errRootOnly = errors.New("only root may do this")

func newCheckpoint(env *Env) *cobra.Command {
	var kill bool
	cmd := &cobra.Command{
		Use: "checkpoint PID FILE",
		Long: `checkpoint saves a running process to a file, from which "ssi restart" can resume
it. The process is frozen while it is saved. The file contains all of its memory,
including any secrets, but not the contents of its open files. A process that
cannot be saved, such as one with children or sockets, is refused with the reason.

Run it as root on the node where the process runs. It does not need a cluster.`,
		Example: `  ssi checkpoint 33102 /var/tmp/job.img
  onnode 2 ssi checkpoint --kill 70001 /srv/job.img`,
		Args: Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			pids, err := parsePIDs(args[0])
			if err != nil || len(pids) != 1 {
				return Usagef("%q is not a process ID", args[0])
			}
			if err := checkpoint(cmd.Context(), env, pids[0], args[1], kill); err != nil {
				return fmt.Errorf("cannot save process %d: %w", pids[0], err)
			}
			return nil
		},
	}
	cmd.Flags().BoolVarP(&kill, "kill", "k", false, "kill the process once the file is written")
	return Manual(cmd, "0 the process was saved\n1 it was not saved and is still running; stderr says why\n"+
		"2 usage error",
		"ssi-restart(1)", "migrate(1)")
}

func checkpoint(ctx context.Context, env *Env, pid id.PID, path string, kill bool) error {
	if os.Geteuid() != 0 {
		return errRootOnly
	}
	here, _ := os.ReadFile("/proc/self/where") // there is none in a local view
	if node, err := os.ReadFile(fmt.Sprintf("/proc/%d/where", pid)); err == nil && !bytes.Equal(node, here) {
		return fmt.Errorf("it runs on another node; use `onnode %s ssi checkpoint`", bytes.TrimSpace(node))
	}
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", path)
	}
	defer meanwhile(env, "writing "+path)()
	return image.Checkpoint(ctx, int(pid), kill, func(s *image.Snapshot) error {
		return whole.Create(path, 0o600, func(f *os.File) error { return s.Save(f) })
	})
}

func newRestart(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "restart FILE",
		Long: `restart resumes a process saved by "ssi checkpoint" and waits for it to exit. The
process keeps its PID, user and open files, which must still be at the same paths.
Standard streams that were a terminal or shared with other processes are replaced
by those of this command. Of its clocks, only the time of day has advanced.

Requires root, a file owned by root, and the kernel on which the process was
saved.`,
		Example: `  ssi restart /var/tmp/job.img`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			runtime.LockOSThread() // it is the parent, of whose end the process may want to hear
			defer runtime.UnlockOSThread()
			pid, err := restart(cmd.Context(), env, args[0])
			if err != nil {
				return &failed{status: 126, err: fmt.Errorf("%s: %w", args[0], err)}
			}
			return awaitRestarted(pid)
		},
	}
	return Manual(cmd, "N the program's own exit status\n128+S the program was killed by signal S\n"+
		"126 it was not restarted; stderr says why\n2 usage error",
		"ssi-checkpoint(1)", "migrate(1)")
}

func restart(ctx context.Context, env *Env, path string) (pid int, err error) {
	if os.Geteuid() != 0 {
		return 0, errRootOnly
	}
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	f := os.NewFile(uintptr(fd), path)
	defer func() { _ = f.Close() }()
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Uid != 0 || st.Mode&0o022 != 0 {
		return 0, errors.New("users other than root can write to the file, which would let them run code as root")
	}
	in, err := image.ReadHead(bufio.NewReader(f))
	if err != nil {
		return 0, err
	}
	pid = in.Process.PID()
	if self, err := os.ReadFile("/proc/cluster/self"); err == nil {
		if home := id.PID(pid).Home(); home != 0 && home.String() != string(bytes.TrimSpace(self)) {
			return 0, fmt.Errorf("its PID, %d, belongs to node %d; use `onnode %[2]d ssi restart`", pid, home)
		}
	}
	defer meanwhile(env, "reading "+path)()
	return pid, image.Restart(ctx, in, [3]int{0, 1, 2})
}

// awaitRestarted waits for a child, and passes on what asks this process to end. The keys of the terminal reach both.
func awaitRestarted(pid int) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	signal.Ignore(unix.SIGINT, unix.SIGQUIT)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, unix.SIGTERM, unix.SIGHUP)
	var wg sync.WaitGroup
	wg.Go(func() {
		for s := range signals {
			_ = p.Signal(s) // unless it has ended
		}
	})
	state, err := p.Wait()
	signal.Stop(signals)
	close(signals)
	wg.Wait()
	if err != nil || state.Success() {
		return err
	}
	return StatusError(exitStatus(&exec.ExitError{ProcessState: state}))
}
