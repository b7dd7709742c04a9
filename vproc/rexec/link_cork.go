package rexec

import (
	"net"
	"sync"
	"time"
)

const (
	// corkTime is how long frames may wait in a corkedConn.
	corkTime = 10 * time.Millisecond
	// maxCorked is the number of bytes that may wait.
	maxCorked = 512
)

// corkedConn is the first connection of a command. It can join small frames into one write, because each write wakes
// three more daemons. A frame that is lost here is sent again, like any other that a broken connection has not
// delivered. cork and uncork do nothing on a nil corkedConn.
type corkedConn struct {
	net.Conn

	mu      sync.Mutex  // held while writing
	timer   *time.Timer // nil unless writes wait
	waiting []byte
}

// cork makes writes wait for uncork, or for corkTime.
func (c *corkedConn) cork() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer == nil {
		c.timer = time.AfterFunc(corkTime, c.uncork)
	}
}

func (c *corkedConn) uncork() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.flush(); err != nil {
		_ = c.Close() // a frame may be incomplete; the reader notices
	}
}

func (c *corkedConn) flush() (err error) {
	if c.timer != nil {
		c.timer.Stop()
	}
	if len(c.waiting) > 0 {
		_, err = c.Conn.Write(c.waiting)
	}
	c.timer, c.waiting = nil, nil
	return err
}

func (c *corkedConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil && len(c.waiting)+len(b) <= maxCorked {
		c.waiting = append(c.waiting, b...)
		return len(b), nil
	}
	if err := c.flush(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}
