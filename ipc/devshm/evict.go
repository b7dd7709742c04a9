package devshm

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/fuse"
)

// serveMove serves api.MethodMoveShm.
func (s *Server) serveMove(ctx context.Context, c *api.Call, p api.ShmMove) error {
	if !c.Peer.Root() {
		return errno.New(errno.Permission, c.Method, 0, "only root may do this")
	} else if _, err := s.move(ctx, p); err != nil {
		return err
	}
	return c.Reply(nil)
}

func (s *Server) move(ctx context.Context, p api.ShmMove) (none struct{}, err error) {
	var c *candidate
	if !s.absent() && plain(p.Name) {
		if node := s.tmpfs.nodeNamed(fuse.Root, p.Name); node != 0 {
			c = s.candidateOf(node)
		}
	}
	if c == nil {
		return none, errors.New("it is not a regular file")
	}
	token := rand.Text()
	if s.reserve([]*candidate{c}, token, 0, p.PIDs); c.Obstacle != "" {
		return none, errors.New(c.Obstacle)
	}
	defer func() {
		err = cmp.Or(err, s.decide(ctx, err == nil && !p.DryRun, func(d *departure) bool { return d.token == token }))
	}()
	reply, err := s.ask(ctx, p.To, &Request{Op: uint32(opCopies), Data: []byte(token)}) // earlier releases refuse
	if err == nil && p.DryRun {
		return none, nil
	} else if err == nil {
		reply, err = s.ask(ctx, p.To, &Request{Op: uint32(fuse.Tmpfile), Node: fuse.Root,
			Attr: &Attr{Mode: unix.S_IFREG}})
	}
	if err != nil {
		return none, fmt.Errorf("create a copy on node %d: %w", p.To, err)
	}
	d := departure{node: c.node, copy: reply.GetAttr().GetNode()}
	s.count(d.copy, 1)
	defer s.releaseCopy(ctx, d)
	if _, err = s.ask(ctx, p.To, &Request{Op: uint32(fuse.Setxattr), Node: d.copy, Name: []byte(api.ShmCopyAttribute),
		Data: api.ShmCopyLabel(token, c.Name)}); err == nil {
		err = s.copyContent(ctx, d)
	}
	if err != nil {
		return none, fmt.Errorf("copy it to node %d: %w", p.To, err)
	}
	return s.serveSeal(ctx, api.ShmMove{Token: token, To: p.To})
}

// copyContent writes the content of a file to its copy, and keeps its holes.
func (s *Server) copyContent(ctx context.Context, d departure) error {
	file, err := s.tmpfs.open(d.node)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	size, err := file.Seek(0, io.SeekEnd)
	if err == nil {
		_, err = s.ask(ctx, homeOf(d.copy),
			&Request{Op: uint32(fuse.Setattr), Node: d.copy, Flags: fuse.SetSize, Size: uint64(size)})
	}
	b := make([]byte, maxData)
	for at := int64(0); err == nil; {
		if at, err = file.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			return nil
		}
		end, failed := file.Seek(at, unix.SEEK_HOLE)
		if err = cmp.Or(err, failed); err != nil {
			break
		}
		data := b[:min(end-at, maxData)]
		if _, err = file.ReadAt(data, at); err != nil {
			break
		}
		var reply *Reply
		reply, err = s.ask(ctx, homeOf(d.copy), &Request{Op: uint32(fuse.Write), Node: d.copy, Offset: uint64(at),
			Size: uint64(len(data)), Data: data})
		if at += int64(len(data)); err == nil && reply.GetCount() != uint64(len(data)) {
			err = unix.ENOSPC
		}
	}
	return err
}
