package client

import (
	"fmt"
	"time"

	"ssi/internal/api"
)

// warnTime is how long dropped events are reported.
const warnTime = 10 * time.Minute

// Warning returns the most serious way in which the mount now differs from a local disk, or nil.
func (c *Client) Warning() *api.CFSWarning {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.opens {
		if n := o.inode; n.unusable() {
			return &api.CFSWarning{
				Problem: fmt.Sprintf("%q (inode %d) returns EIO: a node has failed with unsent stores to its mapping",
					n.path(), n.attr.Ino),
				Advice: "restart all programs that have it open; `ssi cfs who FILE` lists their nodes"}
		}
	}
	switch {
	case time.Since(c.droppedAt) < warnTime:
		return &api.CFSWarning{Problem: "inotify events from other nodes were dropped",
			Advice: "make programs that watch files rescan them"}
	case c.probed && !c.stacksUsable.Load():
		return &api.CFSWarning{Problem: unusableStacks,
			Advice: "boot a kernel with CONFIG_STACKTRACE and CONFIG_KALLSYMS, such as Debian's"}
	}
	return nil
}
