package client

import (
	"os"
	"runtime"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
)

// The symbols that the client looks for in kernel stacks. It also relies on their absence from a stack.
const (
	fuseSymbols = "fuse_" // a prefix
	walkSymbol  = "link_path_walk"
	openSymbol  = "may_open"
)

const unusableStacks = "/proc/TID/stack does not show " + walkSymbol + " and " + openSymbol +
	", so lookups may fail with ESTALE while other nodes change a directory"

// stackProbe verifies once per mount that kernel stacks show the expected symbols. A thread opens the root, and the
// client reads the thread's stack in each Getattr.
type stackProbe struct {
	stacksUsable atomic.Bool
	probed       bool
	prober       uint32 // ID of the probing thread
	probeStacks  kernelStack
}

// probeSymbols runs the probe, unless an earlier process has. It releases Client.mu.
func (c *Client) probeSymbols() {
	if c.probed {
		return
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	c.prober = uint32(unix.Gettid())
	c.unlocked(func() {
		_ = c.kernel.Invalidate(fuse.Root, false) // fails only when the mount is gone
		_ = openForProbe(c.mount)                 // then the stacks lack the symbols
	})
	if c.stopped() {
		return
	}
	if c.probeStacks.passesProbe() {
		c.stacksUsable.Store(true)
		c.saveState(stateKey(keyProbed, 0, ""), nil)
	} else {
		c.config.Log.Warn(unusableStacks, "op", "cfs", "mount", c.config.Name)
	}
	c.probed, c.prober, c.probeStacks = true, 0, nil
	c.changed.wake()
}

// openForProbe opens and closes the root of a mount.
func openForProbe(mount *os.File) error {
	fd, err := unix.Openat(int(mount.Fd()), ".", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("openat", err)
	}
	return unix.Close(fd)
}

// passesProbe reports whether the stacks of openForProbe show all symbols.
func (s kernelStack) passesProbe() bool {
	return s.has(fuseSymbols) && s.has(walkSymbol) && s.has(openSymbol)
}

// answerProbe answers a Getattr of the probe.
func (q *request) answerProbe(root *inode) unix.Errno {
	var stack kernelStack
	q.detach()
	q.unlocked(func() { stack = q.callerStack(q.PID) })
	q.probeStacks = append(q.probeStacks, stack...)
	return q.answerAttr(root, 0)
}
