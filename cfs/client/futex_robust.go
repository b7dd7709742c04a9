package client

import (
	"encoding/binary"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/futex"
	"ssi/internal/sys"
)

const (
	// mutexPoll is the minimum interval between two searches for the waiters of robust mutexes.
	mutexPoll = 2 * time.Second
	// mutexScanRatio limits the searches to 1/mutexScanRatio of a CPU.
	mutexScanRatio = 200
)

// watchMutexes recovers the robust mutexes whose owners have died with their nodes, where no kernel could mark them.
// It runs until the client ends.
func (c *Client) watchMutexes() {
	if c.mutexSearchDue {
		c.killMutexOwners()
		c.mutexSearchDue = false
		c.changed.wake()
	}
	var before []futex.Waiter
	for pause := mutexPoll; !c.sleep(c.stop, time.After(pause)) && !c.stopped(); {
		inodes := c.mappedFiles(func(n *inode) bool { return n.mapped || n.hasPages })
		if len(inodes) == 0 || !c.serving || !c.features.Has(rpc.Sharing) {
			continue
		}
		var waiters []futex.Waiter
		c.unlocked(func() {
			cost := sys.CPUTimeOf(func() { waiters = futex.RobustWaiters(fileSet(inodes)) })
			pause = max(mutexPoll, mutexScanRatio*cost)
		})
		for _, w := range waiters {
			// Subvolumes of Btrfs repeat inode numbers, and a guess could change the wrong file.
			if matching := inodes[w.File]; len(matching) == 1 && slices.Contains(before, w) &&
				c.ownerIsDead(matching[0], w) {
				c.startRecovery(matching[0], w)
			}
		}
		before = waiters
	}
}

// mappedFiles returns the files that satisfy match and can have a writable shared mapping.
func (c *Client) mappedFiles(match func(*inode) bool) map[sys.FileID][]*inode {
	inodes := map[sys.FileID][]*inode{}
	for _, o := range c.opens {
		if n := o.inode; n.mappers > 0 && match(n) {
			id := c.fileID(n)
			if file := (sys.FileID{Device: id.Dev, Inode: id.Ino}); !slices.Contains(inodes[file], n) {
				inodes[file] = append(inodes[file], n)
			}
		}
	}
	return inodes
}

func fileSet(inodes map[sys.FileID][]*inode) map[sys.FileID]bool {
	files := map[sys.FileID]bool{}
	for file := range inodes {
		files[file] = true
	}
	return files
}

// ownerIsDead reports whether no node has the thread for which w waits. It releases Client.mu.
func (c *Client) ownerIsDead(n *inode, w futex.Waiter) bool {
	tid, exists := futex.Owner(w.Value), false
	if c.unlocked(func() { exists = futex.OwnerExists(tid) }); exists || !c.features.Has(rpc.Sharing) {
		return false
	}
	reply := c.callServer(&rpc.Request{Op: rpc.FindOwner, File: n.handle, Offset: uint64(tid)})
	return reply.Errno == 0 && len(reply.Entries) > 0 && reply.Count == 0
}

// startRecovery takes the write token and revokes it, which calls recoverMutex and then wakes the waiters.
func (c *Client) startRecovery(n *inode, w futex.Waiter) {
	held, unpin := c.awaitToken(n, token.Write)
	defer unpin()
	if held {
		n.mutexWaiter, n.mapped = &w, true
		c.revoke(n, token.None)
	}
}

// recoverMutex does what handle_futex_death in kernel/futex/core.c would have done. It runs at the end of a
// revocation, when no kernel has the page, so the comparison and the store are atomic. It releases Client.mu. After
// any failure the waiter remains, and watchMutexes tries again.
func (c *Client) recoverMutex(n *inode) {
	w, session, generation := *n.mutexWaiter, c.session, n.generation
	if n.mutexWaiter = nil; n.token != token.Write || n.damaged || n.traits&rpc.Damaged != 0 {
		return
	}
	word := c.callServer(&rpc.Request{Op: rpc.Read, File: n.handle, Offset: w.Offset, Length: 4}).Data
	if len(word) != 4 || binary.NativeEndian.Uint32(word) != w.Value {
		return
	}
	for range 2 { // one round could miss an owner that migrates to a node which has already answered
		if !c.ownerIsDead(n, w) {
			return
		}
	}
	if c.stopped() || c.session != session || n.token != token.Write || n.hasPages || n.generation != generation ||
		!c.log.Fits(3*changeOverhead) {
		return
	}
	q := &request{Client: c}
	q.record(&rpc.Request{Op: rpc.Write, File: n.handle, Offset: w.Offset, UID: n.attr.UID, Time: time.Now(),
		Data: binary.NativeEndian.AppendUint32(nil, futex.Abandoned)}, false).held = false
	c.dropCaches(n)
	c.config.Log.Info("recovered a robust mutex whose owner is dead", "op", "cfs", "mount", c.config.Name,
		"name", n.path(), "owner", futex.Owner(w.Value))
}

// killMutexOwners is called after an eviction. Other nodes may have recovered the mutexes that threads of this node
// hold, and these threads cannot be told. They are killed before any process may change a file again.
func (c *Client) killMutexOwners() {
	files := fileSet(c.mappedFiles(func(*inode) bool { return true }))
	if len(files) == 0 && c.mutexSearches == 0 {
		c.deleteState(keyLostMutexes, 0, "")
		return
	}
	c.mutexSearches++
	c.saveState(stateKey(keyLostMutexes, 0, ""), []byte{1})
	c.goLocked(func() {
		c.unlocked(func() {
			for _, tid := range futex.RobustOwners(files) {
				c.config.Log.Warn("killing a process that has lost a robust mutex", "op", "cfs",
					"mount", c.config.Name, "thread", tid)
				_ = unix.Kill(tid, unix.SIGKILL) // fails only if the thread has exited
			}
		})
		if c.mutexSearches--; c.mutexSearches == 0 && !c.stopped() {
			c.deleteState(keyLostMutexes, 0, "")
		}
		c.changed.wake()
	})
}

func (f *futexState) mutexesInDoubt() bool { return f.mutexSearchDue || f.mutexSearches > 0 }

// awaitMutexOwners delays a request until killMutexOwners has finished, which may itself be waiting for the caller.
func (q *request) awaitMutexOwners() unix.Errno {
	q.detach()
	for timeout := time.After(procScanTimeout); q.mutexesInDoubt(); {
		if !q.sleep(q.changed.next(), timeout) && !q.stopped() {
			return unix.EIO
		} else if q.stopped() {
			return errStopped
		}
	}
	return errRestart
}
