package cfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/mounts"
)

const (
	// confirmPoll is how often a lock on NFS or Ceph is confirmed, which also renews the lease of an NFS client.
	confirmPoll = time.Second
	// confirmValidity is how long a confirmation is trusted. It is well below the leases of both servers.
	confirmValidity = mounts.MinNFSLease * 6 / 10
)

// Watch does on NFS and Ceph what the client of CFS does by itself: it stops the descendants of this process while the
// server does not confirm the lock, and kills them if the lock is lost. It returns when ctx ends or they are killed.
func (l *NamedLock) Watch(ctx context.Context) {
	if l.proc != nil {
		l.lost = watchLock(ctx, l.confirm, l.signalDescendants)
	}
}

// confirm checks with the server that the lock is still held. After a lock is lost, NFS fails reads and Ceph fails
// lock requests.
func (l *NamedLock) confirm() error {
	test := l.lock
	if err := unix.FcntlFlock(l.Fd(), unix.F_OFD_GETLK, &test); err != nil {
		return err
	}
	_, err := unix.Pread(int(l.Fd()), make([]byte, os.Getpagesize()), 0)
	return err
}

// watchLock is the loop of Watch. It reports whether the lock was lost.
func watchLock(ctx context.Context, confirm func() error, signal func(unix.Signal)) bool {
	answers := make(chan error, 1)
	var asked time.Time
	stopped := false
	for expiry, next := time.After(confirmValidity), time.After(0); ; {
		select {
		case <-ctx.Done():
			return false
		case <-next:
			asked = time.Now()
			go func() { answers <- confirm() }() // ends with the answer, or with this process
		case <-expiry:
			stopped = true
			signal(unix.SIGSTOP)
		case err := <-answers:
			if err != nil && !errors.Is(err, unix.EINTR) {
				signal(unix.SIGSTOP)
				signal(unix.SIGKILL)
				return true
			}
			next = time.After(confirmPoll)
			if left := confirmValidity - time.Since(asked); err == nil && left > 0 {
				if expiry = time.After(left); stopped {
					stopped = false
					signal(unix.SIGCONT)
				}
			}
		}
	}
}

// signalDescendants signals all descendants of this process. A parent is stopped before its children are listed, and
// killed after that.
func (l *NamedLock) signalDescendants(sig unix.Signal) {
	for pids := l.children(os.Getpid()); len(pids) > 0; pids = pids[1:] {
		if sig == unix.SIGSTOP {
			_ = unix.Kill(pids[0], sig) // as below
		}
		pids = append(pids, l.children(pids[0])...)
		_ = unix.Kill(pids[0], sig) // it has ended, or belongs to another user
	}
}

// children is proc.Children without an absolute path, whose lookup would wait for the server of the root.
func (l *NamedLock) children(pid int) (all []int) {
	lists, _ := fs.Glob(l.proc.FS(), fmt.Sprintf("%d/task/*/children", pid)) // the pattern is valid
	for _, list := range lists {
		text, _ := l.proc.ReadFile(list) // empty if the thread has ended
		for word := range strings.FieldsSeq(string(text)) {
			if child, err := strconv.Atoi(word); err == nil && child > 0 {
				all = append(all, child)
			}
		}
	}
	return all
}
