package server

import (
	"errors"

	"golang.org/x/sys/unix"
)

// doubt looks, after an error and before any client hears of it, whether the whole disk has failed: its cable is out,
// another node has fenced it, or it has gained a path that cannot write yet.
// With Config.Heirs the server then falls silent for good, as if its node had died, and the clients keep what the next
// one needs. The error of a single block is passed on.
func (s *Server) doubt(e unix.Errno) {
	if !ofDisk(e) || s.lost.Load() || s.state < 0 || s.config.Heirs == nil || !s.config.Heirs() {
		return
	}
	err := unix.Fchmod(s.state, 0o700)  // a change that needs no room
	if err == nil && e != unix.ESTALE { // which is too common to wait for the disk
		err = unix.Fsync(s.state)
	}
	if errors.Is(err, unix.ENOSPC) {
		err = nil
	}
	if err == nil && e != unix.ESTALE && s.config.Rejects != nil && s.config.Rejects() { // the test took another path
		err = errors.New("one of its paths is not registered")
	}
	if err != nil {
		s.loseDisk(err)
	}
}

func (s *Server) loseDisk(err error) {
	if !s.lost.Swap(true) {
		s.config.Log.Error("the disk is lost; clients wait for the next server", "op", "cfs", "export", s.config.Dir,
			"err", err)
	}
}

// syncCopies calls sync, such as unix.Fsync, and waits for the disk's copies. The caller does not hold Server.mu.
func (s *Server) syncCopies(sync func(fd int) error, fd int) error {
	if err := sync(fd); err != nil || s.config.Replicate == nil || s.state < 0 {
		return err
	}
	err := s.config.Replicate(s.state)
	if err != nil && !errors.Is(err, unix.ENOSPC) {
		s.loseDisk(err)
	}
	return err
}

// ofDisk reports whether an error may come from a failed disk: blk_errors in block/blk-core.c, and what file systems
// and open_by_handle_at(2) make of these.
func ofDisk(e unix.Errno) bool {
	switch e {
	case unix.EIO, unix.EBADE, unix.ENOLINK, unix.EREMOTEIO, unix.ETIMEDOUT, unix.ENODEV, unix.EROFS, unix.ESTALE:
		return true
	default:
		return false
	}
}

// Lost reports whether it has fallen silent.
func (s *Server) Lost() bool { return s.lost.Load() }
