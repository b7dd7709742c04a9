package client

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
	"ssi/cfs/lock"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// A lock that is lost in an eviction is remembered until its owner unlocks or closes the file. Until then its holders
// believe that they have it, and may not change any file (lock_admission.go).

// savedLostLocks holds the lost locks of a file in the state table.
type savedLostLocks struct {
	Holders holder.Set
	Locks   []lock.Lock
}

// fileID returns the identity of an open file as processes see it. It sends no request to the mount.
func (c *Client) fileID(n *inode) holder.File {
	file, _ := holder.Identify(int(c.mount.Fd()), "") // fails only when the mount is gone
	if file.Ino = n.attr.Ino; file.Ino != 0 || c.root == nil {
		return file
	}
	// After a restart, only the kernel knows the inode number.
	if fd, err := openByNodeID(int(c.root.Fd()), n.id, unix.O_PATH); err == nil {
		file, _ = holder.Identify(fd, "")
		_ = unix.Close(fd)
	}
	return file
}

// lockHolders returns the holders of each file on which the session has locks.
func (c *Client) lockHolders() map[*inode]holder.Set {
	sets := map[*inode]holder.Set{}
	for _, o := range c.opens {
		if _, done := sets[o.inode]; done || len(o.owners) == 0 {
			continue
		}
		if locks := c.locks.Locks(o.inode.handle); len(locks) > 0 {
			sets[o.inode] = holder.Set{File: c.fileID(o.inode), At: holder.Now(), Takers: lockPIDs(locks)}
		}
	}
	return sets
}

func lockPIDs(locks []lock.Lock) (pids []int) {
	for _, l := range locks {
		pids = append(pids, int(l.PID))
	}
	return pids
}

// publishHolders tells the group which locks are lost, and which may be.
func (c *Client) publishHolders() {
	var inDoubt []holder.Set
	if c.suspended {
		inDoubt = slices.Collect(maps.Values(c.lockHolders()))
	}
	c.group.publish(c, c.suspended, slices.Collect(maps.Values(c.lostHolders)), inDoubt)
}

// markLocksLost records all locks of the session as lost.
func (c *Client) markLocksLost() {
	for n, set := range c.lockHolders() {
		for _, l := range c.locks.Locks(n.handle) {
			c.lostLocks.Force(n.handle, l)
		}
		c.config.Log.Warn("locks are lost: their holders cannot write until they release them", "op", "cfs",
			"mount", c.config.Name, "name", n.name, "inode", set.File.Ino, "pids", set.Takers)
		c.setLostHolders(n, set)
	}
	c.locks = lock.New()
	c.publishHolders()
}

// setLostHolders stores the holders of a file's lost locks, or forgets them if no such lock is left.
func (c *Client) setLostHolders(n *inode, set holder.Set) {
	locks := c.lostLocks.Locks(n.handle)
	if len(locks) == 0 {
		delete(c.lostHolders, n)
		c.deleteState(keyLostLocks, n.id, "")
		return
	}
	set.Takers = lockPIDs(locks)
	c.lostHolders[n] = set
	value, _ := json.Marshal(savedLostLocks{set, locks}) // plain data
	c.saveState(stateKey(keyLostLocks, n.id, ""), value)
}

// releaseLost applies an unlock to the lost locks of a file.
func (c *Client) releaseLost(n *inode, unlock lock.Lock) {
	if set, lost := c.lostHolders[n]; lost {
		c.lostLocks.Force(n.handle, unlock)
		c.setLostHolders(n, set)
		c.publishHolders()
	}
}

// answerLostConflict answers a request that conflicts with a lost lock. On its own node that lock still excludes
// others, and so still protects local files, which its holders can change.
func (q *request) answerLostConflict(n *inode, lost lock.Lock) unix.Errno {
	switch q.Op {
	case fuse.Getlk:
		q.answerGetlk(lost)
		return 0
	case fuse.Setlk:
		return unix.EAGAIN
	}
	interrupted := q.Context(context.Background())
	q.detach()
	for !q.stopped() && slices.Contains(q.lostLocks.Locks(n.handle), lost) {
		if q.sleep(interrupted.Done(), time.After(validPoll)) && !q.stopped() {
			return unix.EINTR
		}
	}
	return errRestart
}

func (c *Client) loadLostLocks(entries [][2][]byte) {
	for _, e := range entries {
		var saved savedLostLocks
		n := c.inodes[binary.BigEndian.Uint64(e[0])]
		if n == nil || len(n.lockers) == 0 || json.Unmarshal(e[1], &saved) != nil {
			continue
		}
		c.lostHolders[n] = saved.Holders
		for _, l := range saved.Locks {
			c.lostLocks.Force(n.handle, l)
		}
	}
}

// exemptOpener is called before a file with lost locks is opened, so that the new descriptor does not make the caller
// a holder of these locks.
func (q *request) exemptOpener(n *inode) unix.Errno {
	var caller holder.Process
	var exited []holder.Process
	set, tid, holds := q.lostHolders[n], int(q.PID), false
	e := q.scanProc(func() (err error) {
		exited = slices.DeleteFunc(slices.Clone(set.Newcomers), func(p holder.Process) bool { return !p.Exited() })
		if caller, _, err = holder.ProcessOf(tid); err == nil {
			holds, err = holder.Includes([]holder.Set{set}, tid)
		}
		return err
	})
	if now, lost := q.lostHolders[n]; e == 0 && lost && !holds && !slices.Contains(now.Newcomers, caller) {
		now.Newcomers = slices.DeleteFunc(append(slices.Clip(now.Newcomers), caller),
			func(p holder.Process) bool { return slices.Contains(exited, p) })
		q.setLostHolders(n, now)
		q.publishHolders()
	}
	return e
}

// recallWritablePages takes back the pages that processes can change without a request. It is called when locks of
// another file system are lost or in doubt.
func (c *Client) recallWritablePages() {
	for _, o := range c.opens {
		if n := o.inode; n.exclusive() && n.hasPages && n.token == token.Write && !c.fenced {
			c.revoke(n, token.None)
		}
	}
}

// LostLocks returns the PIDs that took the locks which are lost and not yet released.
func (c *Client) LostLocks() (pids []int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, set := range c.lostHolders {
		pids = append(pids, set.Takers...)
	}
	slices.Sort(pids)
	return slices.Compact(pids)
}
