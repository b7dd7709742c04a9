package devshm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// This file gives the names of departing files to their copies; see departures.go.

const (
	// opCopies is the Request for the copies of the move whose token is Data. The reply has their future names.
	opCopies = opShare + 40
	// sealAttribute is the extended attribute that has the storedSeal of a file.
	sealAttribute = "trusted.ssi.sealed"
)

// storedSeal lets the next daemon continue a departure. It is stored as JSON.
type storedSeal struct {
	Token     string
	Name      []byte
	Copy      uint64
	Owner     int
	Committed bool
}

func (s *Server) storeSeal(d departure) error {
	text, err := json.Marshal(storedSeal{d.token, []byte(d.name), d.copy, d.owner, d.state == committed})
	return cmp.Or(err, s.tmpfs.with(d.node, func(fd int) error {
		return unix.Setxattr(pathOf(fd), sealAttribute, text, 0)
	}))
}

// recoverSeals continues the departures of an earlier daemon.
func (s *Server) recoverSeals() {
	nodes := slices.Clone(s.held.adopted)
	for _, n := range s.listShared(true) {
		nodes = append(nodes, s.own(n.GetAttr().GetNode()))
	}
	for _, node := range nodes {
		var seal storedSeal
		if s.departures.has(node) || s.tmpfs.with(node, func(fd int) error {
			text, err := getXattr(fd, sealAttribute)
			return cmp.Or(err, json.Unmarshal(text, &seal))
		}) != nil {
			continue
		}
		d := &departure{token: seal.Token, owner: seal.Owner, node: node, name: string(seal.Name), copy: seal.Copy,
			state: sealed}
		if seal.Committed {
			d.state = committed
		}
		if left := !s.hasName(*d); left {
			d.name = fmt.Sprint("/", node) // another departure may have the name by now
			s.departures.add(d)
			s.departures.end(*d, true)
		} else if s.departures.add(d) {
			if s.count(d.copy, 1); d.owner == 0 && d.state == sealed { // its move has ended with the daemon
				s.count(d.copy, -1)
				s.keep(*d)
			}
		}
	}
}

// serveCopies answers opCopies.
func (s *Server) serveCopies(token string) *Reply {
	reply := &Reply{}
	for _, node := range s.held.nodes() {
		_ = s.tmpfs.with(node, func(fd int) error { // it may have been closed
			label, _ := getXattr(fd, api.ShmCopyAttribute)
			if name, is := bytes.CutPrefix(label, api.ShmCopyLabel(token, nil)); is {
				if s.tmpfs.nodeNamed(fuse.Root, string(name)) != 0 {
					reply.Errno = uint32(unix.EEXIST)
				}
				reply.Names = append(reply.Names, &Name{Name: name, Attr: s.tell(&Attr{Node: node})})
			}
			return nil
		})
	}
	return reply
}

// serveSeal serves api.MethodSealShm.
func (s *Server) serveSeal(ctx context.Context, p api.ShmMove) (none struct{}, _ error) {
	reply, err := s.ask(ctx, p.To, &Request{Op: uint32(opCopies), Data: []byte(p.Token)})
	if errors.Is(err, unix.EEXIST) {
		return none, fmt.Errorf("node %d has a node-local file with the same name", p.To)
	} else if err != nil || len(reply.GetNames()) == 0 {
		return none, fmt.Errorf("find the copies on node %d: %w", p.To, cmp.Or(err, error(unix.ENOENT)))
	}
	copies := map[string]uint64{}
	for _, n := range reply.GetNames() {
		copies[string(n.GetName())] = n.GetAttr().GetNode()
	}
	return none, s.seal(ctx, p.Token, copies)
}

// seal seals all files of a move, or none. copies has the IDs of their copies by name.
func (s *Server) seal(ctx context.Context, token string, copies map[string]uint64) (err error) {
	errUsed := errno.New(errno.Stale, "", 0, "another process has used a file during its move")
	all := s.departures.list(func(d *departure) bool { return d.token == token && d.state == reserved })
	if len(all) != len(copies) {
		return errUsed
	}
	slices.SortFunc(all, func(a, b departure) int { return strings.Compare(a.name, b.name) }) // as in lockRename
	var undo []func()
	defer func() {
		for i := 0; err != nil && i < len(undo); i++ {
			undo[i]()
		}
	}()
	for i := range all {
		d := &all[i]
		if d.state, d.copy = sealed, copies[d.name]; d.copy == 0 {
			return errUsed
		}
		undo = append(undo, func() { s.releaseCopy(ctx, *d) })
		s.count(d.copy, 1)
		// The copy must outlive the job's processes on the target, which may exit before it has its name.
		if _, err = s.ask(ctx, homeOf(d.copy), &Request{Op: uint32(fuse.Open), Node: d.copy}); err == nil {
			err = s.copyAttributes(ctx, *d)
		}
		if err == nil {
			_, d.unlock, err = s.renames.Claim(ctx, d.name)
		}
		if err != nil {
			return fmt.Errorf("%s/%s: %w", Dir, d.name, err)
		}
		undo = append(undo, d.unlock)
	}
	s.departures.sealing.Lock()
	defer s.departures.sealing.Unlock()
	if slices.ContainsFunc(all, func(d departure) bool { return !s.hasName(d) }) ||
		!s.departures.advance(reserved, all...) {
		return errUsed
	}
	undo = nil // the caller's decision does that
	for _, d := range all {
		err = cmp.Or(err, s.storeSeal(d))
	}
	return err
}

// copyAttributes gives the copy the owner, mode, times and extended attributes of a file.
func (s *Server) copyAttributes(ctx context.Context, d departure) error {
	var changes []*Request
	err := s.tmpfs.with(d.node, func(fd int) error {
		a, err := describe(fd, d.node)
		if err != nil {
			return err
		}
		changes = append(changes, &Request{Op: uint32(fuse.Setattr), Node: d.copy, Attr: a,
			Flags: fuse.SetUID | fuse.SetGID | fuse.SetMode | fuse.SetAtime | fuse.SetMtime})
		names, err := readSized(func(b []byte) (int, error) { return unix.Listxattr(pathOf(fd), b) })
		for name := range strings.SplitSeq(string(names), "\x00") {
			if name != "" && !strings.HasPrefix(name, ownAttributes) && err == nil {
				r := &Request{Op: uint32(fuse.Setxattr), Node: d.copy, Name: []byte(name)}
				r.Data, err = getXattr(fd, name)
				changes = append(changes, r)
			}
		}
		return err
	})
	for i := 0; err == nil && i < len(changes); i++ {
		_, err = s.ask(ctx, homeOf(d.copy), changes[i])
	}
	return err
}

func (s *Server) releaseCopy(ctx context.Context, d departure) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), api.AnswerTime/3)
	defer cancel()
	s.releaseForeign(ctx, d.copy, 1, func() {})
}

// serveEnd serves api.MethodEndShm.
func (s *Server) serveEnd(ctx context.Context, c *api.Call, p api.ShmMove) error {
	if err := s.decide(ctx, p.Commit, func(d *departure) bool {
		return d.token == p.Token || p.Token == "" && d.owner != 0 && d.owner != int(c.Peer.PID)
	}); err != nil {
		return err
	}
	return c.Reply(nil)
}

// decide commits or cancels some departures. It waits briefly for the committed ones to end.
func (s *Server) decide(ctx context.Context, commit bool, match func(*departure) bool) (err error) {
	s.departures.sealing.Lock()
	all := s.departures.list(func(d *departure) bool { return d.state <= sealed && match(d) })
	for _, d := range all {
		if commit && d.state == sealed {
			d.state = committed
			if failed := s.storeSeal(d); failed != nil {
				err = failed
			} else {
				s.departures.advance(sealed, d)
			}
		} else {
			s.keep(d)
		}
	}
	s.departures.sealing.Unlock()
	select {
	case s.departures.commits <- struct{}{}:
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, api.AnswerTime/3)
	defer cancel()
	for _, d := range all {
		if d.state == sealed && !commit {
			s.releaseCopy(ctx, d)
		}
		select {
		case <-d.ended:
		case <-ctx.Done(): // handOver continues
		}
	}
	return err
}

// keep cancels a departure.
func (s *Server) keep(d departure) {
	if d.state >= sealed { // a failure means that the file is gone
		_ = s.tmpfs.with(d.node, func(fd int) error { return unix.Removexattr(pathOf(fd), sealAttribute) })
	}
	s.endDeparture(d, false)
}

// handOver finishes the committed departures until ctx ends.
func (s *Server) handOver(ctx context.Context) {
	for s.host.AwaitMembership(ctx) == nil {
		var again <-chan time.Time
		for _, d := range s.departures.list(func(d *departure) bool { return d.state == committed }) {
			if !s.publish(ctx, d) {
				again = time.After(time.Second)
			}
		}
		select {
		case <-s.departures.commits:
		case <-again:
		case <-ctx.Done():
			return
		}
	}
}

// publish gives the name of a file to its copy. It returns false if it must be repeated.
func (s *Server) publish(ctx context.Context, d departure) bool {
	to := homeOf(d.copy)
	err := s.linkCopy(ctx, to, d)
	switch {
	case ctx.Err() != nil || errors.Is(err, unix.EIO) || errors.Is(err, unix.ENOSPC):
		return false
	case errors.Is(err, unix.ESTALE) && s.hasName(d): // the copy is lost with its node, and so is its job
		s.keep(d)
	default: // the name must not lead to outdated data, even if the copy cannot have it
		s.names.Moved(d.name)
		_ = s.unlink(&Request{Node: fuse.Root, Name: []byte(d.name), Only: d.node}) // the target has usually done so
		s.forgetName(fuse.Root, []byte(d.name))
		s.releaseCopy(ctx, d) // before the end, because a job may return at once
		s.endDeparture(d, true)
		if err == nil {
			return true
		}
	}
	s.host.Log.Warn("cannot give a file of /dev/shm to another node", "op", "devshm", "inode", s.inode(d.node),
		"peer", to, "err", err)
	return true
}

// linkCopy is the target's part of publish. It is safe to repeat.
func (s *Server) linkCopy(ctx context.Context, to id.Node, d departure) error {
	ctx = iod.ThroughOutages(ctx)
	reply, err := s.ask(ctx, to, &Request{Op: uint32(fuse.Getattr), Node: d.copy})
	if err != nil || reply.GetAttr().GetLinks() > 0 {
		return err
	}
	_, err = s.ask(ctx, to, &Request{Op: uint32(fuse.Link), Node: d.copy, Node2: fuse.Root, Name2: []byte(d.name),
		Replaced: s.global(d.node)})
	if errors.Is(err, unix.ENOENT) { // the copy has had the name, and a user has removed it
		return nil
	}
	return err
}
