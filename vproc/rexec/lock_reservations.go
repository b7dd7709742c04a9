package rexec

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// The CFS locks of a caller end when its node is declared dead, which is before its command has ended. So the
// command's node holds each of them a second time (sys.CFSReserve) for as long as the command runs.

const (
	// lockPoll is how often a caller checks its locks: a process that shares the open file may release them.
	lockPoll = 50 * time.Millisecond
	// maxCallerLocks is how many locks are reserved for a command.
	maxCallerLocks = 64
	// noPID is PID_MAX_LIMIT, which no process has.
	noPID = 1 << 22
)

// callerLock is a CFS lock that a caller has inherited.
type callerLock struct {
	sys.CFSLock
	Path  []byte
	Inode uint64
	PID   uint32 // the process that took the lock
}

func (l callerLock) equal(o callerLock) bool {
	return l.CFSLock == o.CFSLock && l.Inode == o.Inode && l.PID == o.PID && bytes.Equal(l.Path, o.Path)
}

// cfsInode returns the inode number of a regular file, if that is on a CFS mount of a process.
func cfsInode(pid int32, path string) (inode uint64, ok bool) {
	var x unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE|unix.STATX_INO, &x)
	mounts, _ := proc.File(int(pid), "mountinfo") // empty if the process has exited
	return x.Ino, err == nil && x.Mode&unix.S_IFMT == unix.S_IFREG &&
		image.CFSDevices(string(mounts))[unix.Mkdev(x.Dev_major, x.Dev_minor)]
}

// shareLocks tells the command's node of the surrogate's CFS locks, until ctx ends or there are none.
func (h *hostedCaller) shareLocks(ctx context.Context) {
	var fds []int
	var files []callerLock
	for _, fd := range h.kept {
		link := fmt.Sprintf("/proc/%d/fd/%d", h.PID, fd)
		if inode, ok := cfsInode(h.PID, link); ok && sys.Control(h.pidfd, func(pidfd int) (err error) {
			fd, err = unix.PidfdGetfd(pidfd, fd, 0)
			return err
		}) == nil {
			defer func() { _ = unix.Close(fd) }()
			path, _ := os.Readlink(link) // empty if the process has exited
			fds, files = append(fds, fd), append(files, callerLock{Path: []byte(path), Inode: inode})
		}
	}
	var told []callerLock
	var toldNode id.Node
	for range retry.Until(ctx, lockPoll, lockPoll) {
		locks := locksOf(fds, files)
		node, _ := h.location()
		if !slices.EqualFunc(locks, told, callerLock.equal) || node != toldNode && len(locks) > 0 {
			h.send(locksFrame(locks))
		}
		if told, toldNode = locks, node; len(locks) == 0 {
			return
		}
	}
}

// locksOf returns the locks that were taken through open files.
func locksOf(fds []int, files []callerLock) (locks []callerLock) {
	for i, l := range files {
		all, _ := sys.CFSHeldLocks(fds[i]) // the file has lost its locks, or was opened with O_PATH
		for _, held := range all {
			if l.CFSLock, l.PID = held.CFSLock, held.PID; held.Own && len(locks) < maxCallerLocks {
				locks = append(locks, l)
			}
		}
	}
	return locks
}

// locksFrame encodes as many locks as fit into a frame.
func locksFrame(locks []callerLock) []byte {
	text, _ := json.Marshal(locks) // it has only numbers and bytes
	if len(text) > protocol.MaxData {
		return locksFrame(locks[:len(locks)-1])
	}
	return protocol.Frame(protocol.KindLocks, text...)
}

// reservations connects a command with the goroutine that holds its locks, which starts with the first KindLocks.
type reservations struct {
	start  sync.Once
	wanted chan []callerLock // capacity 1
	stop   context.CancelFunc
	holder sync.WaitGroup
}

// release releases the locks of a command that has exited or migrated, and waits until that is done.
func (r *reservations) release() {
	r.start.Do(func() { r.stop = func() {} })
	r.stop()
	r.holder.Wait()
}

// reserveLocks handles KindLocks without blocking.
func (c *command) reserveLocks(data []byte) {
	var locks []callerLock
	if json.Unmarshal(data, &locks) != nil || len(locks) > maxCallerLocks {
		return
	}
	r := &c.locks
	r.start.Do(func() {
		ctx, stop := context.WithCancel(c.runner.ctx)
		r.wanted, r.stop = make(chan []callerLock, 1), stop
		r.holder.Add(1)
		c.runner.tasks.Go(func() {
			defer r.holder.Done()
			defer stop()
			c.holdLocks(ctx)
		})
	})
	select {
	case <-r.wanted:
	default:
	}
	if r.wanted != nil {
		r.wanted <- locks
	}
}

// holdLocks holds the wanted locks until the process has ended, which may be after the loss of its caller.
func (c *command) holdLocks(ctx context.Context) {
	ended := make(chan struct{})
	c.runner.tasks.Go(func() { defer close(ended); poll.WaitExit(c.p.pid, ctx.Done()) })
	var fds []int
	for {
		select {
		case <-ended:
			releaseLocks(fds)
			return
		case locks := <-c.locks.wanted:
			before := fds
			fds = nil
			for _, l := range locks {
				if fd, err := c.reserve(l); err == nil {
					fds = append(fds, fd)
				} else if c.p.alive() {
					c.runner.log.Warn("cannot reserve an inherited lock; it will be lost if the caller's node fails",
						"op", "rexec", "pid", c.p.pid, "path", string(l.Path), "err", err)
				}
			}
			releaseLocks(before)
		}
	}
}

func releaseLocks(fds []int) {
	for _, fd := range fds {
		_, _ = unix.IoctlRetInt(fd, sys.CFSLetGo) // close(2) also releases it, but later
		_ = unix.Close(fd)
	}
}

// reserve opens the file of a lock as the command's user, who may have sent any path, and reserves the lock.
func (c *command) reserve(l callerLock) (fd int, err error) {
	root, err := unix.Open(fmt.Sprintf("/proc/%d/root", c.p.pid), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(root) }()
	fd, spec := -1, &c.req.Spec
	err = sys.As(sys.Credentials{UID: spec.UID, GID: spec.GID, Groups: spec.Groups}, func() error {
		file, err := unix.Openat2(root, string(l.Path), &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS})
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(file) }()
		link := fmt.Sprint("/proc/self/fd/", file)
		if inode, ok := cfsInode(c.p.pid, link); !ok || inode != l.Inode {
			return errors.New("the path refers to a different file on this node")
		}
		fd, err = unix.Open(link, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		return err
	})
	if err == nil { // not for the command, which could then take the lock a second time
		err = sys.CFSReserveLock(fd, sys.CFSReservation{CFSLock: l.CFSLock, From: l.PID, For: noPID})
	}
	if err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}
