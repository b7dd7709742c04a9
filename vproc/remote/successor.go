package remote

import (
	"context"
	"encoding/binary"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/vproc/usage"
)

// The target of a pidfd is a task of one kernel, and ends when its process migrates. The task that has the PID next is
// its successor if that process is older than the pidfd. A process that has reused the PID is younger.

// maxLookups is the number of successors that one watcher looks for at a time.
const maxLookups = 16

// appendAge appends the age of a local process to the reply of pidfd_open(2). Release e6d5524d sends none.
func appendAge(b []byte, pid int) []byte {
	age, err := usage.Age(pid)
	if err != nil {
		return b
	}
	return binary.AppendVarint(b, int64(age))
}

// successor returns e for the task that now has its process, which may be the same or a zombie. It returns nil if the
// process is gone, and fails if that is unknown.
func (f *files) successor(ctx context.Context, e entry) (*entry, error) {
	file, err := os.Lstat(filepath.Join(f.dir, e.name()))
	if err != nil || e.target.Thread {
		return nil, err
	}
	opened, pid := time.Since(file.ModTime()), id.PID(e.target.PID)
	m := f.m
	r := m.ownRequest(call.PidfdOpen, pid)
	reply, at := m.askPlace(ctx, pid, ask{r: r})
	if at == m.self {
		reply = m.openHere(r)
	}
	switch reply.Errno {
	case 0:
	case unix.ESRCH, unix.EINVAL, unix.ENOENT: // the last two mean that a thread has the ID
		return nil, nil
	default:
		return nil, reply.Errno
	}
	t, err := decodeTarget(reply.Out)
	if err != nil {
		return nil, err
	}
	if age, n := binary.Varint(reply.Out[targetSize:]); n <= 0 || time.Duration(age)+usage.AgeError < opened {
		return nil, nil
	}
	e.target, e.node = t, at
	return &e, nil
}

// settle follows the entries whose tasks have ended to their successors, or reports their exit. It returns false if
// it could do neither for some.
func (f *files) settle(entries []*entry) bool {
	ctx, cancel := context.WithTimeout(f.ctx, waitTime)
	defer cancel()
	var lookups sync.WaitGroup
	slots, settled := make(chan struct{}, maxLookups), true
	for _, e := range entries {
		slots <- struct{}{}
		lookups.Go(func() {
			defer func() { <-slots }()
			next, err := f.successor(ctx, *e)
			f.mu.Lock()
			defer f.mu.Unlock()
			switch {
			case !f.entries[e] || f.closed:
				return
			case err != nil && !os.IsNotExist(err):
				settled = false
				return
			case next == nil || next.target == e.target:
				err = f.end(e)
			default:
				err = f.retarget(e, next)
			}
			if err != nil {
				f.log.Error("cannot update a pidfd", "op", "remote", "pid", e.target.PID, "err", err)
				f.forget(e)
			}
		})
	}
	lookups.Wait()
	return settled
}

// retarget makes e equal to next; f.mu is held.
func (f *files) retarget(e, next *entry) error {
	if err := os.Rename(filepath.Join(f.dir, e.name()), filepath.Join(f.dir, next.name())); err != nil {
		return err
	}
	*e = *next
	f.watch(e.node)
	return nil
}
