package devshm

import (
	"bytes"
	"context"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/fuse"
	"ssi/ipc/dsm"
)

func planAppend(r *Request, size int64) *Outcome {
	return &Outcome{Op: uint32(fuse.Write), Node: r.GetNode(), Before: uint64(size),
		After: uint64(size) + uint64(len(r.GetData()))}
}

// writeNative executes a Write to a file that no other node maps.
func (s *Server) writeNative(fd int, r *Request, reply *Reply) (err error) {
	flags := unix.RWF_NOAPPEND // see reopen
	if r.GetFlags()&unix.O_APPEND != 0 {
		flags = unix.RWF_APPEND
	} else if protection(fd)&appendOnly != 0 {
		return unix.EPERM
	}
	reply.Outcome, err = s.tmpfs.outcomes.apply(r.GetOrigin(), func() *Outcome {
		var st unix.Stat_t
		_ = unix.Fstat(fd, &st) // the descriptor is valid
		return planAppend(r, st.Size)
	}, func(o *Outcome) error {
		n, err := unix.Pwritev2(fd, [][]byte{r.GetData()}, int64(r.GetOffset()), flags)
		reply.Count = uint64(max(n, 0))
		o.After = o.GetBefore() + reply.GetCount()
		return err
	})
	return err
}

// writeShared executes a Write to a file whose pages may be on other nodes.
func (s *Server) writeShared(ctx context.Context, object *dsm.Object, r *Request, reply *Reply) (err error) {
	offset := int64(r.GetOffset())
	if r.GetFlags()&unix.O_APPEND != 0 {
		s.appending.Lock()
		defer s.appending.Unlock()
		offset = object.Size()
	}
	reply.Outcome, err = s.tmpfs.outcomes.apply(r.GetOrigin(), func() *Outcome {
		o := planAppend(r, offset)
		o.Shared = true
		return o
	}, func(o *Outcome) error {
		n, err := object.WriteAt(ctx, r.GetData(), offset)
		if n == 0 || err != nil && ctx.Err() != nil {
			return err
		}
		reply.Count, o.After = uint64(n), uint64(offset)+uint64(n)
		return nil
	})
	return err
}

// resumeAppend answers a repeated append from the outcome in reply, and completes it if it was interrupted.
func (s *Server) resumeAppend(ctx context.Context, r *Request, reply *Reply) error {
	o, data := reply.GetOutcome(), r.GetData()
	reply.Count, reply.Outcome = o.GetAfter()-o.GetBefore(), nil
	switch {
	case !o.GetDone():
		return unix.EIO
	case !o.GetInterrupted():
		return nil
	}
	var found Reply
	if err := s.content(ctx, &Request{Op: uint32(fuse.Read), Node: r.GetNode(), Offset: o.GetBefore(),
		Size: reply.GetCount()}, &found); err != nil {
		return err
	}
	switch {
	case uint64(len(found.GetData())) != reply.GetCount() || !beginsAppend(found.GetData(), data, o.GetShared()):
		return unix.EIO // another program has changed the file, so the result is unknown
	case o.GetShared():
		return s.content(ctx, &Request{Op: uint32(fuse.Write), Node: r.GetNode(), Offset: o.GetBefore(),
			Data: data}, reply)
	}
	reply.Count += s.appendRest(o, data[reply.GetCount():])
	return nil
}

// beginsAppend reports whether found can be the result of an interrupted append of data. A shared file grows before
// any data is written, so zeros may follow.
func beginsAppend(found, data []byte, shared bool) bool {
	if shared {
		found = bytes.TrimRight(found, "\x00")
	}
	return bytes.HasPrefix(data, found)
}

// appendRest continues an append that the kernel has stopped between two pages, unless another append has followed.
// It returns the number of bytes written.
func (s *Server) appendRest(o *Outcome, rest []byte) (written uint64) {
	s.sharing.RLock()
	defer s.sharing.RUnlock()
	if len(rest) == 0 || s.hasObject(o.GetNode()) {
		return 0
	}
	file, err := s.tmpfs.open(o.GetNode())
	if err != nil {
		return 0
	}
	defer func() { _ = file.Close() }()
	t, end := s.tmpfs.outcomes, o.GetAfter()
	t.mu.Lock()
	defer t.mu.Unlock()
	o = proto.CloneOf(o)
	o.After, o.Done = end+uint64(len(rest)), false
	if info, err := file.Stat(); err != nil || uint64(info.Size()) != end || t.save(o) != nil {
		return 0
	}
	n, _ := file.WriteAt(rest, int64(end)) // an error makes the count short
	o.After, o.Done = end+uint64(n), true
	_ = t.save(o) // otherwise the next daemon examines the file
	return uint64(n)
}
