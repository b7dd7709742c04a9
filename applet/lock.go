package applet

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"ssi/cfs"
)

// statusLocked is EX_TEMPFAIL of sysexits.h.
const statusLocked = 75

func newLock(env *Env) *cobra.Command {
	var shared, now bool
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "lock NAME COMMAND [ARGUMENT…]",
		Long: `lock acquires the clusterwide lock NAME, waiting if necessary, and runs COMMAND.
It works like flock(1) without a file: NAME is any text, and any user may take the
lock. The lock is released when COMMAND and all processes that inherit its
descriptor have exited, or when their node is declared dead. It requires a shared
root.

COMMAND is stopped when its node is cut off, before another node can get the lock.
It continues if the node returns with the lock, and is killed otherwise.`,
		Example: `  ssi lock backup ./backup.sh
  ssi lock -n nightly run-parts /etc/cron.daily
  ssi lock -s -w 30s index grep -r word /srv/index`,
		Args: Args(2, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if args[1] == "--" {
				args = append(args[:1], args[2:]...)
			}
			switch {
			case args[0] == "" || len(args) == 1:
				return Usagef("a name and a command are needed; usage: %s", cmd.UseLine())
			case limit < 0:
				return Usagef("--wait %v: must be a duration such as 30s", limit)
			}
			l, err := cfs.OpenLock(args[0], shared)
			if err != nil {
				return err
			}
			if err := takeLock(l, now || cmd.Flags().Changed("wait") && limit == 0, limit); err != nil {
				return lockFailure(args[0], err)
			}
			return runLocked(env, l, args[1:])
		},
	}
	cmd.Flags().SetInterspersed(false)
	cmd.Flags().BoolVarP(&shared, "shared", "s", false, "take a shared lock instead of an exclusive one")
	cmd.Flags().BoolVarP(&now, "nonblock", "n", false, "fail rather than wait")
	cmd.Flags().DurationVarP(&limit, "wait", "w", 0, "fail after this `time`")
	exclusive(cmd, "nonblock", "wait")
	return Manual(cmd, "N the exit status of COMMAND\n75 another process has the lock\n"+
		"126 COMMAND could not be run\n127 COMMAND was not found\n137 the lock was lost", "ssi-cfs(1)", "onall(1)")
}

// takeLock waits for a limit of time, or with 0 for ever.
func takeLock(l *cfs.NamedLock, now bool, limit time.Duration) error {
	if now || limit == 0 {
		return l.Take(!now)
	}
	taken := make(chan error, 1)
	go func() { taken <- l.Take(true) }() // it ends with this process
	select {
	case err := <-taken:
		return err
	case <-time.After(limit):
		return cfs.ErrLocked
	}
}

func lockFailure(name string, err error) error {
	if err = fmt.Errorf("%q: %w", name, err); errors.Is(err, cfs.ErrLocked) {
		return &failed{status: statusLocked, err: err}
	}
	return err
}

// runLocked has both the command and this process hold the lock: the one may close its descriptors, and the other be
// killed.
func runLocked(env *Env, l *cfs.NamedLock, argv []string) error {
	defer func() { _ = l.Close() }()
	if _, err := unix.FcntlInt(l.Fd(), unix.F_SETFD, 0); err != nil {
		return err
	}
	child := exec.Command(argv[0], argv[1:]...)
	child.Stdin, child.Stdout, child.Stderr = env.Stdin, env.Stdout, env.Stderr
	err := child.Start()
	if err == nil {
		running, ended := context.WithCancel(context.Background())
		var watch sync.WaitGroup
		watch.Go(func() { l.Watch(running) })
		err = child.Wait()
		ended()
		watch.Wait()
	}
	if child.ProcessState == nil {
		status, err := notReplaced(argv[0], err)
		return &failed{status: status, err: err}
	}
	if l.Lost() {
		return &failed{status: 128 + int(unix.SIGKILL),
			err: errors.New("this node was cut off and has lost the lock; the command was killed")}
	}
	if ended, _ := child.ProcessState.Sys().(syscall.WaitStatus); ended.Signaled() {
		return StatusError(128 + int(ended.Signal()))
	}
	return StatusError(child.ProcessState.ExitCode())
}
