package devshm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/fuse"
	"ssi/internal/sys"
	"ssi/ipc/dsm"
)

// A process that moves keeps the files that all nodes see, also those that have no name any more: root finds each
// under its alias, which is aliasPrefix and the ID that other nodes have for it.
const aliasPrefix = api.ShmAliasPrefix

// marked reports whether all nodes see a file.
func marked(fd int) bool {
	_, err := unix.Getxattr(pathOf(fd), mark, nil)
	return err == nil
}

// alias serves api.MethodShmAlias. The caller has just called stat(2) for the file.
func (s *Server) alias(ctx context.Context, file sys.FileID) (string, error) {
	node, err := s.sharedNode(ctx, file)
	if node == 0 {
		return "", err
	}
	return Dir + "/" + aliasPrefix + strconv.FormatUint(s.global(node), 16), nil
}

// serveShare serves api.MethodShareShm, with the same precondition.
func (s *Server) serveShare(ctx context.Context, file sys.FileID) (held api.HeldMemory, _ error) {
	node, err := s.sharedNode(ctx, file)
	if node == 0 {
		return held, err
	}
	key := s.keyOf(node)
	held = api.HeldMemory{Home: key.Home, Name: key.Name}
	if key.Home != s.host.Self {
		_, err = s.ask(ctx, key.Home, &Request{Op: uint32(opShare), Node: node})
		return held, err
	}
	done, err := s.departures.admit(ctx, func() {}, subject{node: node})
	if err != nil {
		return held, err
	}
	defer done()
	if err = s.share(node); errors.Is(err, unix.EPERM) || errors.Is(err, unix.EBUSY) { // see shareFile
		return api.HeldMemory{}, nil
	}
	return held, err
}

// sharedNode returns the ID of a regular file that all nodes see, or 0.
func (s *Server) sharedNode(ctx context.Context, file sys.FileID) (uint64, error) {
	if s.absent() || file.Device != s.device {
		return 0, nil
	}
	s.mu.Lock()
	node, seen := s.nodes[file.Inode]
	s.mu.Unlock()
	if !seen {
		return 0, fmt.Errorf("inode %d of %s: %w", file.Inode, Dir, unix.ESTALE)
	}
	// A directory is found by its path, because a lookup under another name would move it there.
	reply, err := s.do(ctx, homeOf(node), &Request{Op: uint32(fuse.Getattr), Node: node}, func() {})
	if !reply.GetAttr().regular() {
		return 0, err
	}
	if homeOf(node) == 0 {
		err := s.tmpfs.with(node, func(fd int) error { seen = marked(fd); return nil })
		seen = seen && err == nil
	}
	if !seen {
		return 0, nil
	}
	return node, nil
}

// aliased is the file of the name that is looked up, or nil if that is no alias.
func (q request) aliased() *Attr {
	text, is := strings.CutPrefix(q.Name, aliasPrefix)
	node, err := strconv.ParseUint(text, 16, 64)
	home := homeOf(node)
	if !is || err != nil || home == 0 || q.UID != 0 || q.Node != fuse.Root {
		return nil
	}
	if home == q.s.host.Self {
		home, node = 0, q.s.own(node)
	}
	reply, _ := q.do(home, &Request{Op: uint32(fuse.Getattr), Node: node}) // it is gone
	return reply.GetAttr()
}

// recognize is for dsm.Service.Recognize. A mapping that package dsm has made is of the file of the tmpfs itself.
func (s *Server) recognize(pid int, m sys.Mapping) (*dsm.Object, error) {
	var root unix.Stat_t
	var file *os.File
	switch {
	case s.stopping():
		return nil, errStopping
	case s.absent():
	case m.File.Device == s.device:
		if node, ok := s.nodeAt(dsm.FileOf(pid, m)); ok && homeOf(node) == 0 {
			file, _ = s.tmpfs.open(node) // the process has ended
		}
	case unix.Fstat(s.tmpfs.root, &root) == nil && m.File.Device == root.Dev:
		file, _ = os.OpenFile(dsm.FileOf(pid, m), os.O_RDWR, 0)
	}
	if file == nil {
		return nil, nil
	}
	defer func() { _ = file.Close() }()
	if !marked(int(file.Fd())) {
		return nil, nil
	}
	node, err := nodeOf(int(file.Fd()))
	if err == nil {
		err = s.shareFile(node, file)
	}
	if err != nil {
		return nil, err
	}
	return s.pages.Find(s.keyOf(node)), nil
}
