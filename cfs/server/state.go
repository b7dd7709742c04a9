package server

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/id"
	"ssi/internal/wire"
)

const (
	keyAttr = "trusted.key"
	// markAttr is so short that the mark fits into an inode of ext4: it is written on a full disk, too.
	markAttr = "trusted.m"
)

// mark is what the disk knows of a session. It is written after each change of names, and file systems keep the order
// of such changes over a power cut: so at most one of them is on the disk that the mark does not count.
type mark struct {
	Session uint64
	Boot    uint64 // of the server that wrote it
	Applied uint64 // the stamp of the last change that was carried out
	Stable  uint64 // and of the last that a checkpoint has covered
	// The last change that failed, or wrote only Count bytes, and the one before it: for answers that were lost.
	Failed, FailedBefore uint64
	Count                uint32
	Errno                uint16
}

// loadState finds or makes the server's directory. A file system that takes none is served all the same: it takes no
// changes either.
func (s *Server) loadState() (err error) {
	s.files.key = []byte(rand.Text())
	switch s.state, err = makeDir(s.files.root, rpc.StateDir); {
	case errors.Is(err, unix.EROFS), errors.Is(err, unix.ENOSPC):
		s.config.Log.Warn("open files will not survive a restart of the server", "op", "cfs", "err", err)
	case err != nil:
		return fmt.Errorf("state directory %s: %w", rpc.StateDir, err)
	default:
		if err := s.loadKey(); err != nil {
			return fmt.Errorf("state directory %s: %w", rpc.StateDir, err)
		}
	}
	root, err := s.files.entry(s.files.root, "")
	if err != nil {
		return fmt.Errorf("the file system must support file handles, as ext4, xfs, btrfs and tmpfs do: %w", err)
	}
	s.files.rootHandle = root.File
	if s.state < 0 {
		return nil
	}
	if err := s.loadOrphans(); err != nil {
		return err
	}
	if err := s.loadSessions(); err != nil {
		return err
	}
	if err := s.loadFailures(); err != nil {
		return err
	}
	return s.loadMappings()
}

func (s *Server) loadKey() error {
	// Else any user who may write to the root of the export could bring a key and marks of his own.
	if a, _, err := stat(s.state, ""); err != nil || a.UID != 0 {
		return errors.Join(err, errors.New("not owned by root; remove it"))
	}
	key, err := sized(func(b []byte) (int, error) { return unix.Fgetxattr(s.state, keyAttr, b) })
	if !errors.Is(err, unix.ENODATA) {
		s.files.key = key
		return err
	}
	_ = unix.Fremovexattr(s.state, defaultACL) // spare inodes would inherit it; mostly there is none
	return errors.Join(unix.Fchmod(s.state, 0o700), unix.Fchown(s.state, 0, 0),
		unix.Fsetxattr(s.state, keyAttr, s.files.key, 0))
}

func (s *Server) loadSessions() error {
	names, err := readNames(s.state)
	for _, name := range names {
		node, err := id.ParseNode(name)
		if err != nil {
			continue
		}
		c := newSession(node)
		if c.dir, err = openDir(s.state, name); err != nil {
			return fmt.Errorf("load the session of node %d: %w", node, err)
		}
		b, _ := sized(func(b []byte) (int, error) { return unix.Fgetxattr(c.dir, markAttr, b) })
		if !wire.Decode(b, &c.mark) { // it has ended
			closeFD(c.dir)
			continue
		}
		c.done = c.mark.Applied
		if c.mark.Boot != s.boot {
			c.done = c.mark.Stable
		}
		s.sessions[node], s.clock = c, max(s.clock, c.mark.Applied)
	}
	return err
}

// writeMark writes that of a session, if it has changed.
func (s *Server) writeMark(c *session) {
	if c.dir < 0 || c.mark == c.written {
		return
	}
	c.written = c.mark
	if err := unix.Fsetxattr(c.dir, markAttr, wire.Append(nil, c.mark), 0); err != nil && !c.unmarked {
		c.unmarked = true
		s.config.Log.Warn("cannot record a session on the disk", "op", "cfs", "node", c.node, "err", err)
	}
}

// makeDir opens a directory, which it makes if need be. With an error it is -1.
func makeDir(at int, name string) (int, error) {
	if fd, err := openDir(at, name); !errors.Is(err, unix.ENOENT) {
		return fd, err
	}
	if err := unix.Mkdirat(at, name, 0o700); err != nil {
		return -1, err
	}
	return openDir(at, name)
}

func readNames(dir int) ([]string, error) {
	fd, err := openDir(dir, ".")
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), rpc.StateDir)
	defer func() { _ = f.Close() }()
	return f.Readdirnames(0)
}
