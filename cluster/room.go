package cluster

import (
	"context"
	"time"

	"golang.org/x/sys/unix"
)

// How much must be free where the state lies: below fullRoom a voter hands its vote
// on, and with enoughRoom it can get one again, for it then needs a new log and a snapshot.
const (
	fullRoom   = 8 << 20
	enoughRoom = 128 << 20
	roomPause  = time.Second // between two looks
)

// watchRoom tells the core whether the disk has room for the log, until ctx ends.
func (c *Cluster) watchRoom(ctx context.Context) {
	free := c.cfg.free
	if free == nil {
		free = freeBytes
	}
	for full := false; ctx.Err() == nil; pause(ctx, roomPause) {
		room, err := free(c.cfg.Dir)
		now := room < fullRoom || full && room < enoughRoom
		if err != nil || now == full || c.run(ctx, func() { c.core.SetFull(now) }) != nil {
			continue
		}
		if full = now; full {
			c.log.Error("the disk is full, so this node is giving up its vote; free some space",
				"path", c.cfg.Dir, "free", room)
		} else {
			c.log.Info("the disk has free space again", "path", c.cfg.Dir, "free", room)
		}
	}
}

// freeBytes is how much root may still write under dir.
func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, err
	}
	return st.Bfree * uint64(st.Bsize), nil
}
