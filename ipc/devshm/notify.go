package devshm

import (
	"context"
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// FUSE has no message that raises IN_MODIFY. So when another node has resized a file that is open here, a thread sets
// the file's mtime through the mount (fsnotify_change in include/linux/fsnotify.h), and the server ignores the change.

const (
	// notifyGID identifies the requests of that thread, also to the next daemon.
	notifyGID = 1<<32 - 3
	// notifyInterval is the minimum time between two events for a file.
	notifyInterval = 50 * time.Millisecond
)

// noteResized queues IN_MODIFY for a file.
func (s *Server) noteResized(node uint64) {
	s.mu.Lock()
	s.resized[node] = true
	s.mu.Unlock()
	select {
	case s.notifies <- struct{}{}:
	default:
	}
}

// notifyWatchers raises the queued events until ctx or the file system ends.
func (s *Server) notifyWatchers(ctx context.Context) {
	for retry.Pause(ctx, notifyInterval) == nil {
		select {
		case <-s.notifies:
		case <-s.serves.Done():
			return
		}
		s.mu.Lock()
		nodes := s.resized
		s.resized = map[uint64]bool{}
		s.mu.Unlock()
		if err := s.inView(ctx, func() error { return s.touch(nodes) }); err != nil && ctx.Err() == nil {
			s.host.Log.Warn("inotify in /dev/shm has missed a change on another node", "op", "devshm", "err", err)
		}
	}
}

// touch raises IN_MODIFY for files. Its thread must have its own working directory, and end afterwards.
func (s *Server) touch(nodes map[uint64]bool) error {
	if identify(Dir).Device != s.device { // root has unmounted it
		return nil
	}
	_ = unix.Setfsgid(notifyGID) // cannot fail
	if err := unix.Chdir(Dir); err != nil {
		return err
	}
	defer func() { _ = unix.Chdir("/") }()
	for node := range nodes {
		const fileIDIno64Gen, generation = 0x81, 1 // fuse_encode_fh in fs/fuse/inode.c
		handle, _ := binary.Append(nil, binary.NativeEndian, []uint32{uint32(node >> 32), uint32(node), generation})
		fd, err := unix.OpenByHandleAt(unix.AT_FDCWD, unix.NewFileHandle(fileIDIno64Gen, handle),
			unix.O_PATH|unix.O_CLOEXEC)
		if err != nil { // the kernel does not know the file, so it has no watch
			continue
		}
		times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_NOW}}
		call := touchCall{node: node, tid: uint32(unix.Gettid()), done: make(chan struct{})}
		s.mu.Lock()
		s.touching = call
		s.mu.Unlock()
		_ = unix.UtimesNanoAt(fd, "", times, unix.AT_EMPTY_PATH) // fails if the file is gone
		close(call.done)
		_ = unix.Close(fd)
	}
	return nil
}

// touchCall is the latest system call of touch.
type touchCall struct {
	node  uint64
	tid   uint32
	begun bool // its request has arrived, so it holds the inode lock and waits for no write
	done  chan struct{}
}

// beginTouch notes the request of a thread, and reports whether that is this daemon's.
func (s *Server) beginTouch(tid uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.touching.tid != tid {
		return false
	}
	s.touching.begun = true
	return true
}

// awaitTouch waits until the kernel has applied the answer to touch, whose size would overwrite a newer one
// (fuse_do_setattr in fs/fuse/dir.c).
func (s *Server) awaitTouch(ctx context.Context, node uint64) error {
	s.mu.Lock()
	call := s.touching
	s.mu.Unlock()
	if !call.begun || call.node != node {
		return nil
	}
	select {
	case <-call.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
