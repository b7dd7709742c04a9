package gate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// callerPoll is how often a call that waits for Storage checks whether its caller was killed.
const callerPoll = 200 * time.Millisecond

// Storage does the cluster's part of the calls that make data durable. Its methods have no time limit: ctx ends when
// the caller is killed or the gate closes. After a nil error the kernel executes the call, unless done is set.
type Storage interface {
	Sync(ctx context.Context) error
	// Syncfs is given the device of the caller's file, as MAJOR:MINOR.
	Syncfs(ctx context.Context, device string) error
	// Unmount is called only for an unconfined thread with CAP_SYS_ADMIN in the node's user namespace.
	Unmount(ctx context.Context, tid int, path string, flags int) (done bool, err error)
	// TrackMounts calls run, and returns the directories of the mounts that appeared meanwhile and may be shared.
	// It does nothing on a node that shares no mounts.
	TrackMounts(ctx context.Context, run func()) (dirs []string, err error)
	// AwaitMounts waits until the other nodes have those of the mounts that are shared.
	AwaitMounts(ctx context.Context, dirs []string) (warnings []string, err error)
}

// storageCalls returns the calls that a new filter catches for Storage. A caught call can fail with EINTR, so none is
// caught without CFS, and the syncs only if the kernel does not report them.
func storageCalls() []call.Call {
	if _, err := os.Stat(keeper.CFSSocket); err != nil {
		return nil
	}
	if _, err := os.Stat(keeper.SyncHookMark); err == nil {
		return slices.Concat(call.Mounts(), call.Unmounts())
	}
	return slices.Concat(call.Mounts(), call.Unmounts(), call.Syncs())
}

// aboutStorage reports whether a row is one of call.Syncs, call.Mounts or call.Unmounts.
func aboutStorage(row *call.Call) bool { return row.Nr == call.None }

// store handles such a call. It returns false if the call is left to the next daemon.
func (c *caught) store(row *call.Call, again bool) bool {
	if c.g.storage == nil {
		c.goOn()
		return true
	}
	who, err := c.g.ids.once(c.n.TID)
	if err != nil || !c.g.enter(who.UID, again) {
		c.fail(unix.EAGAIN)
		return true
	}
	defer c.g.users.Give(who.UID)
	if row.Name == call.NameMount || row.Name == call.NameFsconfig {
		return c.mount(row, who)
	}
	var done bool
	waiting := func() bool { return !errors.Is(c.valid(), unix.ENOENT) }
	err = whileWanted(c.g.ctx, waiting, func(ctx context.Context) (err error) {
		done, err = c.askStorage(ctx, row, who)
		return err
	})
	return c.finish(done, err)
}

// finish answers a call with the result of Storage. It returns false if the call is left to the next daemon.
func (c *caught) finish(done bool, err error) bool {
	switch e := unix.EIO; {
	case err != nil && c.g.ctx.Err() != nil:
		return false
	case err != nil:
		errors.As(err, &e)
		c.fail(e)
	case done:
		c.fail(0)
	default:
		c.goOn()
	}
	return true
}

// whileWanted calls f, and cancels it when wanted returns false.
func whileWanted(ctx context.Context, wanted func() bool, f func(context.Context) error) error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watcher.Go(func() {
		for range retry.Until(ctx, callerPoll, callerPoll) {
			if !wanted() {
				cancel()
			}
		}
	})
	return f(ctx)
}

// mayMount reports whether a thread is unconfined and has CAP_SYS_ADMIN in the node's user namespace.
func (who identity) mayMount() bool {
	return !who.nested && who.by == free && who.Caps&(1<<unix.CAP_SYS_ADMIN) != 0
}

// askStorage decodes the arguments and calls Storage. It leaves invalid arguments for the kernel to report.
func (c *caught) askStorage(ctx context.Context, row *call.Call, who identity) (done bool, err error) {
	args, tid := newFrame(row, &c.n).args, int(c.n.TID)
	switch row.Name {
	case call.NameSync:
		return false, c.g.storage.Sync(ctx)
	case call.NameSyncfs:
		var st unix.Statx_t
		file := fmt.Sprintf("/proc/%d/fd/%d", tid, int32(args[0]))
		if unix.Statx(unix.AT_FDCWD, file, unix.AT_STATX_DONT_SYNC, 0, &st) == nil {
			err = c.g.storage.Syncfs(ctx, fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor))
		}
		return false, err
	case call.NameUmount:
		args[1] = 0
	}
	if !who.mayMount() {
		return false, nil
	}
	if path, ok := readPath(&taskMemory{tid: tid}, args[0]); ok && c.valid() == nil {
		return c.g.storage.Unmount(ctx, tid, path, int(int32(args[1])))
	}
	return false, nil
}

// readPath reads a string of less than PATH_MAX bytes from a caller's memory.
func readPath(m memory, addr uint64) (path string, ok bool) {
	b := make([]byte, unix.PathMax)
	n := pageSize - int(addr%pageSize) // the next page may be unmapped
	if m.read(addr, b[:n]) != 0 || bytes.IndexByte(b[:n], 0) < 0 && n < len(b) && m.read(addr+uint64(n), b[n:]) != 0 {
		return "", false
	}
	b, _, ok = bytes.Cut(b, []byte{0})
	return string(b), ok
}
