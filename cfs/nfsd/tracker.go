package nfsd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

const (
	pipes    = "/run/ssi/rpc_pipefs" // the file system rpc_pipefs
	pipe     = pipes + "/nfsd/cld"   // where the kernel asks, while there is a server
	pipePoll = 5 * time.Millisecond  // the kernel waits for a second until somebody opens it
	// pipeTime is how long that may take on a machine that is busy: without an answer the kernel does the same by
	// itself, and clients lose their locks when the server is started twice.
	pipeTime = 10 * time.Second
)

// tracker answers the kernel from a record, until the server stops.
type tracker struct {
	record
	file   string
	cancel context.CancelFunc // of waiting for the server
	ended  chan struct{}
}

// track begins to answer; the server is started afterwards.
func track(ctx context.Context, file string, fail func(error)) (*tracker, error) {
	if _, err := os.Stat(filepath.Dir(pipe)); errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(pipes, 0o700); err != nil {
			return nil, fmt.Errorf("nfsd: %w", err)
		}
		if err := unix.Mount("rpc_pipefs", pipes, "rpc_pipefs",
			unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
			return nil, fmt.Errorf("nfsd: mount rpc_pipefs: %w", err)
		}
	}
	r, err := readRecord(file)
	if err != nil {
		return nil, fmt.Errorf("nfsd: read the list of clients with locks: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, pipeTime)
	t := &tracker{record: r, file: file, cancel: cancel, ended: make(chan struct{})}
	go func() {
		defer close(t.ended)
		if err := t.run(ctx); err != nil {
			fail(fmt.Errorf("nfsd: clients may lose their locks when the server restarts: %w", err))
		}
	}()
	return t, nil
}

// run waits for the server, until ctx ends, and then answers until it stops.
func (t *tracker) run(ctx context.Context) error {
	defer t.cancel()
	for {
		fd, err := unix.Open(pipe, unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err == nil {
			defer func() { _ = unix.Close(fd) }()
			return t.serve(fd)
		}
		if retry.Pause(ctx, pipePoll) != nil {
			return fmt.Errorf("open the kernel's client tracking pipe: %w", err)
		}
	}
}

// serve answers what comes from the pipe. A read of it does not wait, and its end is not that of a file: poll(2) tells
// both.
func (t *tracker) serve(fd int) error {
	for {
		p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(p, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("poll: %w", err)
		}
		if p[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0 {
			return nil // the server has stopped
		}
		var m message
		n, err := unix.Read(fd, m[:])
		if err != nil {
			return fmt.Errorf("read: %w", err)
		}
		if n != len(m) {
			continue // another reader was faster, or there was nothing
		}
		// The record is written after the answer, without which a thread of the server would wait for ever, should
		// this process be killed.
		answers, changed := t.take(&m)
		for i := range answers {
			if _, err := unix.Write(fd, answers[i][:]); err != nil {
				return fmt.Errorf("answer: %w", err)
			}
		}
		if changed {
			if err := t.write(t.file); err != nil {
				return err
			}
		}
	}
}
