package client

import (
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/sys"
)

const (
	// maxEvents is the maximum number of events queued for replay. Further events are dropped.
	maxEvents = 1 << 16
	// maxReplays is the maximum number of attempts to replay one event.
	maxReplays = 16
	// Scans for watches use at most 1/watchScanRatio of a CPU, and are at least minWatchScanInterval apart.
	watchScanRatio, minWatchScanInterval = 50, 20 * time.Millisecond
)

// notifyState queues the changes of other nodes for local inotify(7) watchers. FUSE has no message for such events, so
// a thread replays each change on the local mount, and the client only simulates it (notify_simulate.go).
type notifyState struct {
	events        []rpc.Request
	eventQueued   notifier
	replaying     bool // replayEvents is running
	watches       watches
	droppedAt     time.Time                   // when an event for a watched inode was last dropped
	nextWatchScan time.Time                   // earliest time of the next scan for watches
	replayTargets map[replayName]replayTarget // the names of the event being replayed

	eventsQueued, eventsDone  uint64 // running totals; an event is done when it has been replayed or found unwatched
	eventsAwaited             uint64 // the value of eventsDone that the last flushEvents waits for
	eventDone, flushRequested notifier
}

// handleEvents handles change events from the server.
func (c *Client) handleEvents(events []rpc.Request) {
	var outdated []*inode
	for _, e := range events {
		c.handleMoveEvent(&e)
		if n := c.handles[e.File]; n != nil && n.id != 0 && n.needsGetattr(&e) {
			outdated = append(outdated, n)
		}
		if len(c.events) == maxEvents {
			c.status.EventsLost++
			if c.affects(&e, c.watched) {
				c.droppedAt = time.Now()
			}
		} else if c.affects(&e, func(n *inode) bool { return true }) {
			c.events = append(c.events, e)
			c.eventsQueued++
		}
	}
	if len(outdated) > 0 && c.root != nil {
		c.goLocked(func() {
			for _, n := range outdated {
				c.forceGetattr(n)
			}
		})
	}
	c.eventQueued.wake()
	if len(c.events) > 0 && !c.replaying && c.root != nil {
		c.replaying = true
		c.goLocked(func() {
			c.mu.Unlock()
			defer c.mu.Lock()
			_ = sys.OnThread(c.replayEvents) // replayEvents never fails
		})
	}
}

// needsGetattr reports whether an event may change attributes that the kernel uses without revalidation. See
// forceGetattr.
func (n *inode) needsGetattr(e *rpc.Request) bool {
	special := !n.hasAttr() || (n.attr.Mode|e.Mode)&(setID|unix.S_ISVTX) != 0
	return e.Op == rpc.Setattr && (e.Flags&rpc.SetUID != 0 || e.Flags&(rpc.SetMode|rpc.SetGID) != 0 && special ||
		e.Flags&rpc.SetSize != 0 && n.appenders > 0)
}

// affects reports whether an event involves an inode that the kernel knows and that satisfies match.
func (c *Client) affects(e *rpc.Request, match func(*inode) bool) bool {
	return slices.ContainsFunc(append(e.Files(), e.Parent), func(h rpc.Handle) bool {
		n := c.handles[h]
		return n != nil && n.id != 0 && match(n)
	})
}

func (c *Client) watched(n *inode) bool { return c.watches.all || c.watches.inodes[n.id] }

// replayEvents replays events until the client stops. Only a scan that started after an event arrived proves that its
// inodes are unwatched. Later events wait for that scan.
func (c *Client) replayEvents() error {
	_ = unix.Setfsgid(replayGID) // cannot fail
	c.mu.Lock()
	defer c.mu.Unlock()
	for searched := 0; !c.stopped(); {
		if len(c.events) == 0 {
			c.events = nil
			c.sleep(c.eventQueued.next(), nil)
			continue
		}
		e := c.events[0]
		wanted := c.affects(&e, c.watched)
		// A replayed name change reaches the watchers of the file itself only if they are known. See addReplayTarget.
		maybeWatched := e.Op.Names() && c.affects(&rpc.Request{File: e.File, Other: e.Other},
			func(n *inode) bool { return !c.watched(n) })
		if searched == 0 && (!wanted || maybeWatched) {
			if c.eventsAwaited <= c.eventsDone {
				c.sleep(c.flushRequested.next(), time.After(time.Until(c.nextWatchScan)))
			}
			searched = len(c.events)
			c.scanWatches()
			continue
		}
		c.events, searched = c.events[1:], max(0, searched-1)
		if wanted && e.Op != rpc.Release {
			c.replayEvent(&e)
		}
		if n := c.handles[removedDir(&e)]; n != nil {
			c.releaseRemovedDir(n)
		}
		c.eventsDone++
		c.eventDone.wake()
	}
	return nil
}

func (c *Client) scanWatches() {
	root := int(c.root.Fd())
	c.mu.Unlock()
	var x unix.Statx_t
	var before, after unix.Timespec
	_ = unix.Statx(root, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &x) // sends no FUSE request
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &before)
	found := findWatches(c.proc, unix.Mkdev(x.Dev_major, x.Dev_minor))
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &after)
	c.mu.Lock()
	c.watches = found
	c.nextWatchScan = time.Now().Add(max(minWatchScanInterval,
		watchScanRatio*time.Duration(after.Nano()-before.Nano())))
}

// replayEvent makes the system call that generates the inotify events for a change. It ignores errors, because the
// files may have changed again.
func (c *Client) replayEvent(e *rpc.Request) {
	c.replayTargets = map[replayName]replayTarget{}
	defer func() { c.replayTargets = nil }()
	isDir := rpc.Type(e.File) == unix.S_IFDIR
	switch e.Op {
	case rpc.Create, rpc.Link:
		c.withReplayDirs([]replayName{c.addReplayTarget(e.Dir, e.Name, "", false, 0)}, func(dirs []int) error {
			if isDir {
				return unix.Mkdirat(dirs[0], e.Name, 0)
			}
			return unix.Mknodat(dirs[0], e.Name, unix.S_IFREG, 0)
		})
	case rpc.Unlink:
		at := c.addReplayTarget(e.Dir, e.Name, e.File, false, e.Length+1)
		c.withReplayDirs([]replayName{at}, func(dirs []int) error {
			if isDir {
				return unix.Unlinkat(dirs[0], e.Name, unix.AT_REMOVEDIR)
			}
			return unix.Unlinkat(dirs[0], e.Name, 0)
		})
	case rpc.Rename:
		c.withReplayDirs([]replayName{c.addReplayTarget(e.Dir, e.Name, e.File, false, 0),
			c.addReplayTarget(e.ToDir, e.ToName, e.Other, false, e.Length+1)},
			func(dirs []int) error {
				return unix.Renameat2(dirs[0], e.Name, dirs[1], e.ToName, uint(e.Flags&unix.RENAME_EXCHANGE))
			})
	default:
		c.replayInodeEvent(e)
	}
}

// replayInodeEvent replays a change to a single inode.
func (c *Client) replayInodeEvent(e *rpc.Request) {
	// Setting the mtime alone is IN_MODIFY, both times IN_ATTRIB (fsnotify_change in include/linux/fsnotify.h).
	times := []unix.Timespec{{Nsec: unix.UTIME_NOW}, {Nsec: unix.UTIME_NOW}}
	if e.Op == rpc.Write || e.Op == rpc.Fallocate || e.Op == rpc.Setattr && (e.Flags&rpc.SetSize != 0 ||
		e.Flags == rpc.SetMtime) {
		times[0].Nsec = unix.UTIME_OMIT
	}
	n, d := c.handles[e.File], c.handles[e.Parent]
	if known := n != nil && n.id != 0; d != nil && d.id != 0 && c.watched(d) && (!known || n.dir == nil) {
		c.withReplayDirs([]replayName{c.addReplayTarget(e.Parent, e.ToName, e.File, true, 0)}, func(dirs []int) error {
			if e.Op != rpc.Closed {
				return unix.UtimesNanoAt(dirs[0], e.ToName, times, unix.AT_SYMLINK_NOFOLLOW)
			}
			fd, err := unix.Openat(dirs[0], e.ToName, unix.O_WRONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
			if err == nil {
				_ = unix.Close(fd)
			}
			return err
		})
	} else if known {
		root, id, flags := int(c.root.Fd()), n.id, unix.O_PATH
		if e.Op == rpc.Closed {
			flags = unix.O_WRONLY | unix.O_NONBLOCK
		}
		c.mu.Unlock()
		defer c.mu.Lock()
		if fd, err := openByNodeID(root, id, flags); err == nil {
			if e.Op != rpc.Closed {
				_ = unix.UtimesNanoAt(fd, "", times, unix.AT_EMPTY_PATH)
			}
			_ = unix.Close(fd)
		}
	}
}

// withReplayDirs calls do, without Client.mu, with descriptors for the parent directories of names. It expires the
// kernel's dentries for these names before and after the call. If do fails it has raised no event, and is called
// again: a program's lookup may have replaced a dentry or moved a directory back.
func (c *Client) withReplayDirs(names []replayName, do func(dirs []int) error) {
	defer c.protectDirs(names)()
	root, kernel, targets := int(c.root.Fd()), c.kernel, maps.Clone(c.replayTargets)
	c.mu.Unlock()
	defer c.mu.Lock()
	var dirs []int
	for _, at := range names {
		var dir int
		var err error
		if at.dir == placeholderDir {
			dir, err = unix.Openat(root, rpc.StateDir, unix.O_PATH|unix.O_CLOEXEC, 0)
		} else {
			dir, err = openByNodeID(root, at.dir, unix.O_PATH)
		}
		if err != nil {
			return
		}
		defer func() { _, _ = kernel.Expire(at.dir, at.name), unix.Close(dir) }()
		dirs = append(dirs, dir)
	}
	for range maxReplays {
		for i, at := range names {
			_ = kernel.Expire(at.dir, at.name)
			if p := targets[at]; p.inode != nil && p.isDir { // rename(2) itself could not move the directory there
				c.forceLookup(dirs[i], at.name)
			}
		}
		if do(dirs) == nil || c.stopped() {
			return
		}
	}
	c.mu.Lock()
	c.status.EventsLost++
	c.mu.Unlock()
}
