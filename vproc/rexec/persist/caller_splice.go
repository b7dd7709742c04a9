package persist

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

// stage returns the ends of the staging pipe for a direction. Both pipes are created at the first use.
func (c *Caller) stage(d direction) (ends [2]int, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.files) == 1 && !c.closed {
		files := c.files[:1:1]
		for len(files) < callerFiles && unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK) == nil {
			for _, fd := range ends {
				files = append(files, os.NewFile(uintptr(fd), "staging pipe"))
			}
		}
		if len(files) == callerFiles && c.config.Store(files) == nil {
			c.files = files
		} else {
			closeAll(files[1:])
		}
	}
	if len(c.files) < callerFiles {
		return ends, false
	}
	return [2]int{int(c.files[1+2*d].Fd()), int(c.files[2+2*d].Fd())}, true
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// spliceOut writes the start of b through the staging pipe. It fails with EINVAL if that is not possible.
func (c *Caller) spliceOut(fd int, b []byte) (int, error) {
	stage, ok := c.stage(writing)
	if !ok {
		return 0, unix.EINVAL
	}
	size, err := unix.Write(stage[1], b)
	if err != nil {
		return 0, err
	}
	c.update(func(s *callerState) { s.transfers[writing] = transfer{method: bySplice, size: size} })
	left := size
	for err == nil && left > 0 {
		var n int64
		n, err = unix.Splice(stage[0], nil, fd, nil, left, unix.SPLICE_F_NONBLOCK)
		if left -= int(max(n, 0)); left > 0 && (err == nil || errors.Is(err, unix.EAGAIN)) {
			err = awaitRoom(fd)
		}
	}
	c.update(func(s *callerState) { s.complete(writing, size-left, false) })
	empty(stage[0], left)
	return size - left, err
}

// awaitRoom waits until fd is writable. A signal interrupts it.
func awaitRoom(fd int) error {
	_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, -1)
	return err
}

// empty discards the n bytes in a staging pipe.
func empty(pipe, n int) {
	if n > 0 {
		_, _ = sys.Read(pipe, make([]byte, n)) // one read empties a pipe
	}
}

// spliceIn reads up to size bytes through the staging pipe. It fails with EINVAL if that is not possible.
func (c *Caller) spliceIn(fd, size int, discard bool) (int, error) {
	stage, ok := c.stage(reading)
	if !ok {
		return 0, unix.EINVAL
	}
	c.head.readEnd = readAt
	c.update(func(s *callerState) { s.transfers[reading] = transfer{method: bySplice, discard: discard} })
	n, err := splice(fd, stage[1], nil, size)
	for err == nil && c.head.readEnd < int64(readAt+n) {
		err = c.collect(stage[0])
	}
	n = int(c.head.readEnd - readAt)
	c.update(func(s *callerState) { s.complete(reading, n, n == 0 && err == nil) })
	return n, err
}

// collect moves data from the staging pipe to the memory file.
func (c *Caller) collect(pipe int) error {
	_, err := splice(pipe, c.memory, &c.head.readEnd, protocol.MaxData)
	return err
}

// spliced returns the number of bytes that the previous daemon moved in a transfer by splice.
func (c *Caller) spliced(d direction, t transfer) (n int, known bool) {
	if len(c.files) < callerFiles { // the daemon died before PID 1 had them
		return 0, false
	}
	stage, _ := c.stage(d)
	if d == writing {
		return t.size - sys.Unread(stage[0]), true
	}
	for sys.Unread(stage[0]) > 0 {
		if c.collect(stage[0]) != nil {
			return 0, false
		}
	}
	return int(c.head.readEnd - readAt), true
}
