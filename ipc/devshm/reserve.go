package devshm

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/ipc/dsm"
)

// This file finds out which files can leave this node; see departures.go.

// candidate is a named file that all nodes see.
type candidate struct {
	api.JobShmFile
	node uint64
}

// candidateOf returns nil unless a file of this node is regular, shared and named.
func (s *Server) candidateOf(node uint64) (c *candidate) {
	_ = s.tmpfs.with(node, func(fd int) error { // it may be gone
		a, err := describe(fd, node)
		if err != nil || !a.regular() || a.GetLinks() == 0 || !marked(fd) {
			return err
		}
		c = &candidate{node: node}
		c.IDs = [2]sys.FileID{{Device: s.device, Inode: s.inode(node)}, identify(pathOf(fd))}
		if a.GetLinks() > 1 {
			c.Obstacle = "it has several names"
		} else if protection(fd) != 0 {
			c.Obstacle = "it is immutable or append-only"
		}
		return nil
	})
	return c
}

// filesOf yields the identity of each file that a process has open or mapped, and a link of /proc to it.
func filesOf(pid int) iter.Seq2[sys.FileID, string] {
	return func(yield func(sys.FileID, string) bool) {
		fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // none if the process has ended
		for _, fd := range fds {
			if link := descriptorLink(pid, int32(fd)); !yield(identify(link), link) {
				return
			}
		}
		for m := range sys.Mappings(pid, 0) {
			if !yield(m.File, dsm.FileOf(pid, m)) {
				return
			}
		}
	}
}

// candidatesOf returns the candidates that some processes use.
func (s *Server) candidatesOf(pids []int32) (all []*candidate) {
	tmpfs, seen := identify(pathOf(s.tmpfs.root)).Device, map[sys.FileID]bool{}
	for _, pid := range pids {
		for file, link := range filesOf(int(pid)) {
			var node uint64
			if seen[file] {
				continue
			} else if seen[file] = true; file.Device == s.device {
				node, _ = s.nodeAt(link)
			} else if file.Device == tmpfs { // package dsm has mapped it
				if fd, err := unix.Open(link, unix.O_PATH|unix.O_CLOEXEC, 0); err == nil {
					node, _ = nodeOf(fd)
					_ = unix.Close(fd)
				}
			}
			if node == 0 || homeOf(node) != 0 {
				continue
			} else if c := s.candidateOf(node); c != nil {
				all, seen[c.IDs[0]], seen[c.IDs[1]] = append(all, c), true, true
			}
		}
	}
	return all
}

// serveReserve serves api.MethodReserveShm.
func (s *Server) serveReserve(_ context.Context, c *api.Call, p api.ShmMove) error {
	files := []api.JobShmFile{}
	if !s.absent() {
		all := s.candidatesOf(p.PIDs)
		s.reserve(all, p.Token, int(c.Peer.PID), p.PIDs)
		for _, f := range all {
			files = append(files, f.JobShmFile)
		}
	}
	return c.Reply(files)
}

// reserve begins the departures of the files that only some frozen processes and owner use. It gives the others an
// obstacle.
func (s *Server) reserve(all []*candidate, token string, owner int, frozen []int32) {
	if len(all) == 0 {
		return
	}
	s.forgetDeparted()
	names, byID := map[uint64][]byte{}, map[sys.FileID]*candidate{}
	for _, n := range s.listShared(true) {
		names[s.own(n.GetAttr().GetNode())] = n.GetName()
	}
	var begun []*candidate
	for _, c := range all {
		if c.Name = names[c.node]; c.Obstacle != "" {
			continue
		} else if c.Name == nil {
			c.Obstacle = "it is in a subdirectory"
		} else if err := s.beginDeparture(&departure{token: token, owner: owner, node: c.node,
			name: string(c.Name)}); err != nil {
			c.Obstacle = err.Error()
		} else {
			begun, byID[c.IDs[0]], byID[c.IDs[1]] = append(begun, c), c, c
		}
	}
	// Whoever opens a file after this search has begun disturbs its departure.
	for _, pid := range proc.Others() {
		if pid == owner || slices.Contains(frozen, int32(pid)) {
			continue
		}
		for file := range filesOf(pid) {
			if c := byID[file]; c != nil {
				c.Obstacle = fmt.Sprintf("process %d uses it", pid)
			}
		}
	}
	for _, c := range begun {
		if s.usedElsewhere(c.node) {
			c.Obstacle = "another node uses it"
		}
		if c.Obstacle != "" {
			s.endDeparture(departure{token: token, node: c.node}, false)
		}
	}
}

func (s *Server) beginDeparture(d *departure) error {
	file, err := s.tmpfs.open(d.node)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	if !s.departures.add(d) {
		return errors.New("it is in use")
	}
	s.markGuarded(file, unix.FAN_MARK_ADD)
	return nil
}

// endDeparture is departures.end, and also stops watching the file.
func (s *Server) endDeparture(d departure, left bool) {
	if file, err := s.tmpfs.open(d.node); err == nil { // otherwise it is gone
		s.unmark(file, d.node)
		_ = file.Close()
	}
	s.departures.end(d, left)
}

func (s *Server) unmark(file *os.File, node uint64) {
	s.sharing.RLock()
	defer s.sharing.RUnlock()
	if s.shared[s.keyOf(node).Name] == nil {
		s.markGuarded(file, unix.FAN_MARK_REMOVE)
	}
}

// usedElsewhere reports whether another node may have a file open, mapped or locked.
func (s *Server) usedElsewhere(node uint64) (used bool) {
	s.held.change(node, func(f *file) { used = len(f.others) > 0 || f.adopted })
	return used || s.hasObject(node)
}

// forgetDeparted drops the departures of files that no longer exist.
func (s *Server) forgetDeparted() {
	for _, d := range s.departures.list(func(d *departure) bool { return d.state == departed }) {
		if _, err := s.tmpfs.stat(d.node); errors.Is(err, unix.ESTALE) {
			s.departures.forget(d.node)
		}
	}
}

// admitOpener is departures.admit for a thread that opens a file. The daemon that copies the file is exempt.
func (s *Server) admitOpener(ctx context.Context, node uint64, tid int, blocking func()) (done func(), _ error) {
	if s.departures.has(node) && dsm.ActsForDaemon(tid) && len(s.departures.list(
		func(d *departure) bool { return d.node == node && d.state < sealed })) > 0 {
		return func() {}, nil
	}
	return s.departures.admit(ctx, blocking, subject{node: node})
}

// admitChange is departures.admit for a request.
func (s *Server) admitChange(ctx context.Context, r *Request, blocking func()) (done func(), _ error) {
	subjects := changedBy(r)
	if len(subjects) == 0 || s.departures.removesSealed(r, s.own) {
		return func() {}, nil
	}
	return s.departures.admit(ctx, blocking, subjects...)
}

// hasName reports whether a file still has the name of its departure. localview can change that unnoticed.
func (s *Server) hasName(d departure) bool { return s.tmpfs.nodeNamed(fuse.Root, d.name) == d.node }
