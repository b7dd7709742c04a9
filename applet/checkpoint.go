package applet

import (
	"bufio"
	"bytes"
	"cmp"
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

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/whole"
	"ssi/vproc/checkpoint"
	"ssi/vproc/image"
)

func newCheckpoint(env *Env) *cobra.Command {
	var kill, job bool
	cmd := &cobra.Command{
		Use: "checkpoint PID FILE",
		Long: `checkpoint saves a running process and its descendants to a file, from which "ssi
restart" can resume them. They are frozen while they are saved. The file contains
all of their memory, but not the contents of their open files. A job that cannot
be saved, such as one with network sockets, is refused with the reason. FILE must
not be a file that the job has open or mapped.

Run it as the job's owner or as root, on the node where the job runs. The file is
encrypted, and can be restarted only in this cluster.

If root saves a process without children, the file is not encrypted, only root can
restart it, and neither command needs a cluster. --job turns this off.`,
		Example: `  ssi checkpoint 33102 job.img
  onnode 2 ssi checkpoint --kill 70001 /srv/job.img`,
		Args: Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			pids, err := parsePIDs(args[0])
			if err != nil || len(pids) != 1 {
				return Usagef("%q is not a process ID", args[0])
			}
			if err := save(cmd.Context(), env, pids[0], args[1], kill, job); err != nil {
				return fmt.Errorf("cannot save process %d: %w", pids[0], err)
			}
			return nil
		},
	}
	cmd.Flags().BoolVarP(&kill, "kill", "k", false, "kill the processes once the file is written")
	cmd.Flags().BoolVarP(&job, "job", "j", false, "save even a single process as a job, which its owner can restart")
	return Manual(cmd, "0 the job was saved\n1 it was not saved and is still running; stderr says why\n"+
		"2 usage error",
		"ssi-restart(1)", "migrate(1)")
}

func save(ctx context.Context, env *Env, pid id.PID, path string, kill, job bool) error {
	here, _ := os.ReadFile("/proc/self/where") // there is none in a local view
	if node, err := os.ReadFile(fmt.Sprintf("/proc/%d/where", pid)); err == nil && !bytes.Equal(node, here) {
		return fmt.Errorf("it runs on another node; use `onnode %s ssi checkpoint`", bytes.TrimSpace(node))
	}
	var st unix.Stat_t
	if unix.Lstat(path, &st) == nil && st.Mode&unix.S_IFMT != unix.S_IFREG {
		return fmt.Errorf("%s is not a regular file", path)
	}
	defer meanwhile(env, "writing "+path)()
	if job || os.Geteuid() != 0 || len(proc.Children(int32(pid))) > 0 {
		req := api.CheckpointJob{PID: pid, Kill: kill, ReplacedDevice: st.Dev, ReplacedInode: st.Ino}
		return saveJob(ctx, env, req, path)
	}
	return image.Checkpoint(ctx, int(pid), kill, func(s *image.Snapshot) error {
		if err := s.CheckDestination(sys.FileID{Device: st.Dev, Inode: st.Ino}); err != nil {
			return err
		}
		return whole.Create(path, 0o600, func(f *os.File) error { return s.Save(f) })
	})
}

func newRestart(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "restart FILE",
		Long: `restart resumes a job saved by "ssi checkpoint" on this node, and waits for its main
process to exit. The processes keep their PIDs, which must be free on all nodes,
and their open files, which must still be at the same paths. Standard streams that
were a terminal or shared with other processes are replaced by those of this
command. Of their clocks, only the time of day has advanced. Processes that
were stopped stay stopped until they get SIGCONT.

Run it as the job's owner or as root. The owner must still have the job's groups,
limits and priority, and access to its files. A file that is not encrypted must
belong to root.`,
		Example: `  ssi restart job.img
  onnode 3 ssi restart /srv/job.img`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			runtime.LockOSThread() // it is the parent, of whose end the process may want to hear
			defer runtime.UnlockOSThread()
			wait, err := restart(cmd.Context(), env, args[0])
			if err != nil {
				return &failed{status: 126, err: fmt.Errorf("%s: %w", args[0], err)}
			}
			return wait()
		},
	}
	return Manual(cmd, "N the program's own exit status\n128+S the program was killed by signal S\n"+
		"125 the job was restarted, but its exit status is unknown; stderr says why\n"+
		"126 it was not restarted; stderr says why\n2 usage error",
		"ssi-checkpoint(1)", "migrate(1)")
}

// restart returns a function that waits for the main process, and must be called.
func restart(ctx context.Context, env *Env, path string) (wait func() error, err error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), path)
	defer func() { _ = f.Close() }()
	defer meanwhile(env, "reading "+path)()
	file := bufio.NewReader(f)
	var st unix.Stat_t
	req := api.RestartJob{Trusted: unix.Fstat(fd, &st) == nil && st.Uid == 0 && st.Mode&0o022 == 0}
	switch single, err := image.IsStream(file); {
	case err != nil:
		return nil, cmp.Or(errors.Unwrap(err), err) // without the path
	case checkpoint.IsSealed(file):
		return restartJob(ctx, env, req, file)
	case !single:
		return nil, errors.New("it is not a checkpoint image")
	case os.Geteuid() != 0:
		return nil, errors.New("it is the image of a single process, which only root may restart")
	case !req.Trusted:
		return nil, errors.New("users other than root can write to the file, which would let them run code as root")
	}
	in, err := image.ReadHead(file)
	if err != nil {
		return nil, err
	}
	pid := in.Process.PID()
	if self, err := os.ReadFile("/proc/cluster/self"); err == nil {
		if home := id.PID(pid).Home(); home != 0 && home.String() != string(bytes.TrimSpace(self)) {
			return restartJob(ctx, env, req, in.Unread())
		}
	}
	return func() error { return awaitRestarted(pid) }, image.Restart(ctx, in, [3]int{0, 1, 2}, restartWarner(env))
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
