package applet

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/whole"
	"ssi/vproc/checkpoint"
)

// dialCheckpoint returns the connection for a checkpoint.Client.
func dialCheckpoint(ctx context.Context, env *Env, method string, params any) (net.Conn, error) {
	c, err := env.Dial(ctx)
	if err != nil {
		return nil, err
	}
	conn, err := c.Upgrade(ctx, method, params, nil)
	if err != nil {
		_ = c.Close()
	}
	return conn, err
}

// saveJob writes the file with the rights of this process.
func saveJob(ctx context.Context, env *Env, req api.CheckpointJob, path string) error {
	conn, err := dialCheckpoint(ctx, env, api.ProcessCheckpoint, req)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	client := checkpoint.NewClient(conn)
	defer client.Finish()
	if err := whole.Create(path, 0o600, func(f *os.File) error { return client.Receive(f) }); err != nil {
		return err
	}
	if err := client.Stored(); err != nil && req.Kill { // otherwise the job continues in any case
		return fmt.Errorf("%s is complete, but the job may still be running: %w", path, err)
	}
	return nil
}

// restartJob is restart for an image that rexecd restores.
func restartJob(ctx context.Context, env *Env, req api.RestartJob, file io.Reader) (wait func() error, err error) {
	conn, err := dialCheckpoint(ctx, env, api.ProcessRestart, req)
	if err != nil {
		return nil, err
	}
	client, started := checkpoint.NewClient(conn), make(chan checkpoint.Running, 1)
	stop := forwardToJob(client, started) // now, because the job runs before Restart returns
	job, err := client.Restart(file, [3]int{0, 1, 2}, restartWarner(env))
	if started <- job; err != nil {
		stop()
		_ = conn.Close()
		return nil, err
	}
	return func() error {
		defer func() { _ = conn.Close() }()
		defer stop()
		switch status, err := client.Wait(); {
		case err != nil:
			return &failed{status: 125, err: fmt.Errorf("cannot wait for process %d: %w", job.PID, err)}
		case status.Signaled():
			return StatusError(128 + int(status.Signal()))
		case status.ExitStatus() != 0:
			return StatusError(status.ExitStatus())
		}
		return nil
	}, nil
}

func restartWarner(env *Env) func(string) {
	return func(text string) { fmt.Fprintf(env.Stderr, "restart: warning: %s\n", text) }
}

// forwardToJob passes signals on until stop is called. The job is in another session, so those of the terminal reach
// only this process. started delivers the job, or a zero value if the restart has failed.
func forwardToJob(client *checkpoint.Client, started <-chan checkpoint.Running) (stop func()) {
	forwarded := []os.Signal{unix.SIGTERM, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGWINCH, unix.SIGTSTP}
	signals := make(chan os.Signal, len(forwarded))
	for _, s := range forwarded {
		if !signal.Ignored(s) { // as under nohup(1)
			signal.Notify(signals, s)
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		await := sync.OnceValue(func() checkpoint.Running { return <-started })
		for s := range signals {
			if s != unix.SIGWINCH && s != unix.SIGTSTP {
				client.Interrupt()
			}
			if job := await(); job.PID != 0 {
				signalJob(job, s.(unix.Signal))
			}
		}
	})
	return func() {
		signal.Stop(signals)
		close(signals)
		wg.Wait()
	}
}

// signalJob ignores errors, which mean that the job has ended.
func signalJob(job checkpoint.Running, s unix.Signal) {
	switch group := -int(job.Group); s {
	case unix.SIGTERM:
		_ = unix.Kill(int(job.PID), s)
	case unix.SIGTSTP: // the job's group is orphaned, and would ignore it
		_ = unix.Kill(group, unix.SIGSTOP)
		stopSelf()
		_ = unix.Kill(group, unix.SIGCONT)
	default:
		_ = unix.Kill(group, s)
	}
}

// stopSelf returns when this process has been continued. A signal to the calling thread takes effect at once.
func stopSelf() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Tgkill(os.Getpid(), unix.Gettid(), unix.SIGSTOP) // the thread exists
}
