package devfs

import (
	"context"
	"fmt"
	"time"

	"ssi/devfs/remote"
	"ssi/internal/fuse"
	"ssi/internal/retry"
)

const (
	// charMajor is one for local use: the kernel's Documentation/admin-guide/devices.txt. The minor number is that of
	// the inode.
	charMajor = 120
	// idleTime is how long a character device stays when nobody has it open.
	idleTime = 10 * time.Second
)

// char is a device of CUSE.
type char struct{ used time.Time }

// useChar sees to it that the device of an inode is there for idleTime.
func (d *Devices) useChar(ctx context.Context, n *inode) error {
	if err := n.lock(ctx); err != nil {
		return err
	}
	defer n.unlock()
	if n.char != nil {
		n.char.used = time.Now()
		return nil
	}
	conn, err := fuse.MakeDevice(fuse.Device{Name: fmt.Sprint(remote.OwnDir, "!", n.id), Major: charMajor,
		Minor: uint32(n.id), Unrestricted: true}, fuse.Terms{MaxWrite: remote.MaxStream})
	var c *channel
	if err == nil {
		c, err = d.newChannel(conn, n.id)
	}
	if err != nil {
		d.log.Warn("cannot create a remote device", "device", n.public(), "err", err)
		return err
	}
	d.serveChar(c)
	return nil
}

// serveChar serves a device until it has been idle, and removes it.
func (d *Devices) serveChar(c *channel) {
	n := c.device
	n.char = &char{used: time.Now()}
	ctx, stop := context.WithCancel(d.ctx)
	stopped := make(chan struct{})
	d.wg.Go(func() {
		defer close(stopped)
		if err := d.serve(ctx, c, d.handleFile); err != nil {
			d.log.Warn("cannot serve a remote device", "device", n.public(), "err", err)
		}
	})
	d.wg.Go(func() {
		defer stop()
		for retry.Pause(d.ctx, idleTime) == nil && n.lock(d.ctx) == nil {
			idle := n.opens.Load() == 0 && time.Since(n.char.used) >= idleTime
			if idle {
				stop()
				<-stopped
				c.close()
				n.char = nil
			}
			if n.unlock(); idle {
				return
			}
		}
	})
}
