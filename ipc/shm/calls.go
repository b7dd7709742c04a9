package shm

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/call"
	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/ipc/dsm"
	"ssi/vproc/inject"
)

// Flags of shmat(2) that x/sys lacks: linux/shm.h.
const shmRemap, shmExec = 0o40000, 0o100000

// request is what do_shmat of ipc/shm.c makes of the arguments, but for the length; and the rights that it takes.
func request(at uint64, flags int32) (r dsm.Request, rights uint32, ok bool) {
	r = dsm.Request{At: at &^ (pageSize - 1), Prot: unix.PROT_READ, Flags: unix.MAP_SHARED, FD: -1,
		ReadOnly: flags&unix.SHM_RDONLY != 0}
	switch remap := flags&shmRemap != 0; {
	case r.At != at && flags&unix.SHM_RND == 0, r.At == 0 && remap:
		return r, 0, false
	case remap:
		r.Flags |= unix.MAP_FIXED
	case at != 0:
		r.Flags, r.Occupied = r.Flags|unix.MAP_FIXED_NOREPLACE, unix.EINVAL
	}
	if rights = unix.S_IROTH; !r.ReadOnly {
		r.Prot, rights = r.Prot|unix.PROT_WRITE, rights|unix.S_IWOTH
	}
	if flags&shmExec != 0 {
		r.Prot, rights = r.Prot|unix.PROT_EXEC, rights|unix.S_IXOTH
	}
	return r, rights, true
}

// attach handles shmat(2).
func (s *Service) attach(ctx context.Context, c *gate.Call) {
	identifier := c.Int(0)
	if _, _, ok := request(c.Args[1], c.Int(2)); !ok || call.Home(identifier) == 0 {
		return
	}
	home := s.places.Guess(identifier)
	for !s.attachAt(ctx, c, keyOf(home, identifier)) {
		c.Aside()
		var err error
		if home, err = s.places.Search(ctx, identifier); err == nil && home == 0 {
			err = unix.EINVAL
		}
		if err != nil {
			s.fail(ctx, c, err)
			return
		}
	}
}

// attachAt reports false if the segment may be on another node than key.Home.
func (s *Service) attachAt(ctx context.Context, c *gate.Call, key dsm.Key) bool {
	identifier := c.Int(0)
	r, rights, _ := request(c.Args[1], c.Int(2))
	here := key.Home == s.host.Self
	if here {
		leave, err := s.places.Enter(ctx, identifier)
		if err != nil {
			s.fail(ctx, c, err)
			return true
		} else if here = leave != nil; here {
			defer leave()
		}
	}
	if (here || key.Home != s.host.Self) && !s.isOpen(identifier) && s.pages.Pass(c, key) {
		return true
	}
	who, ok := c.Caller()
	if !ok {
		s.attachAlone(ctx, c, s.localKey(identifier))
		return true
	} else if !here && key.Home == s.host.Self {
		return false
	}
	o, size, err := s.open(ctx, key, &Use{Identifier: identifier, Pid: who.PID, Rights: rights, User: who.EUID,
		Groups: append([]uint32{who.FSGID}, who.Groups...), Privileged: who.Caps&(1<<unix.CAP_IPC_OWNER) != 0})
	if errors.Is(err, errMoved) || errors.Is(err, iod.ErrGone) {
		return false
	} else if err != nil {
		s.fail(ctx, c, err)
		return true
	}
	defer o.Close()
	if r.Length = size; r.At+size < r.At && r.Occupied != 0 {
		c.Fail(unix.EINVAL)
	} else if !s.pages.Pass(c, key) {
		o.Map(ctx, c, r)
	}
	return true
}

// localKey returns the key of a segment for a caller that can use only those of this node.
func (s *Service) localKey(identifier int32) dsm.Key {
	if s.has(identifier) {
		return keyOf(s.host.Self, identifier)
	}
	return keyOf(call.Home(identifier), identifier)
}

// attach32 handles shmat(2) of a 32-bit program, also by way of ipc(2).
func (s *Service) attach32(ctx context.Context, c *gate.Call) {
	key := s.localKey(c.Int(0))
	if c.Nr == call.IPC32 {
		key = s.localKey(c.Int(1))
	}
	if key.Home == s.host.Self {
		s.pages.PassExclusive(ctx, c, key, unix.ENOMEM)
	}
}

// attachAlone is for a caller whom only its kernel can judge. It gets no segment of another node, but may get one that
// other nodes use.
func (s *Service) attachAlone(ctx context.Context, c *gate.Call, key dsm.Key) {
	for key.Home == s.host.Self && !s.pages.Pass(c, key) {
		if o := s.pages.Find(key); o != nil {
			defer o.Close()
			o.Adopt(ctx, c)
			return
		}
	}
}

// open asks the home of a segment, and takes part in its object. The caller closes that.
func (s *Service) open(ctx context.Context, key dsm.Key, u *Use) (o *dsm.Object, size uint64, err error) {
	for range 3 { // the home may give it up in between
		a, err := s.ask(ctx, key.Home, methodAttach, u, s.attached)
		if err != nil {
			return nil, 0, err
		}
		if key.Home == s.host.Self {
			o = s.pages.Find(key)
		} else if o, err = s.pages.Join(ctx, key); err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, 0, err
		}
		if o != nil {
			return o, a.GetValue(), nil
		}
	}
	return nil, 0, unix.EIDRM
}

// ask calls the home of a segment; here is what this node does as that. The errno of an answer is not wrapped.
func (s *Service) ask(ctx context.Context, home id.Node, method string, u *Use,
	here func(context.Context, *Use) (*Answer, error)) (a *Answer, err error) {
	if home == s.host.Self {
		a, err = here(ctx, u)
	} else {
		a = &Answer{}
		err = s.host.Call(ctx, home, method, u, a)
	}
	if err == nil && a.GetMoved() {
		err = errMoved
	} else if err == nil && a.GetErrno() != 0 {
		err = unix.Errno(a.GetErrno())
	}
	return a, err
}

func (s *Service) fail(ctx context.Context, c *gate.Call, err error) {
	e, plain := err.(unix.Errno) //nolint:errorlint // see ask
	switch {
	case ctx.Err() != nil: // it is for the next role
	case plain:
		c.Fail(e)
	case errors.Is(err, iod.ErrGone), errors.Is(err, iod.ErrAbsent):
		c.Fail(unix.EINVAL)
	default:
		s.host.Log.Warn("a segment cannot be attached", "op", "shm", "id", c.Int(0), "tid", c.TID, "err", err)
		c.Fail(unix.ENOMEM)
	}
}

// attachment is what ksys_shmdt of ipc/shm.c would take of the mappings of a segment: those that are where they would
// be if all of it were attached at an address.
func attachment(all []sys.Mapping, at uint64) (parts []sys.Mapping) {
	for _, m := range all {
		if m.Start >= at && m.Start-at == m.Offset {
			parts = append(parts, m)
		}
	}
	return parts
}

// hasSegmentAt reports whether a thread has a segment of this node attached at an address.
func hasSegmentAt(tid int, at uint64) bool {
	return slices.ContainsFunc(attachment(slices.Collect(sys.Mappings(tid, at)), at), func(m sys.Mapping) bool {
		name, _ := os.Readlink(dsm.FileOf(tid, m)) // fails if it has been unmapped
		return strings.HasPrefix(name, "/SYSV")
	})
}

// detach handles shmdt(2).
func (s *Service) detach(ctx context.Context, c *gate.Call) {
	at := c.Args[0]
	o := s.pages.First(prefix, func(o *dsm.Object) bool { return len(attachment(o.In(c.TID), at)) > 0 })
	if o == nil {
		if s.detaches.interrupted(c.TID, at) {
			if !hasSegmentAt(c.TID, at) { // else the marker is stale, or the first attempt did nothing
				c.Answer(0, 0)
			}
			s.detaches.end(c.TID, at)
		}
		return
	}
	defer o.Close()
	s.detaches.begin(c.TID, at)
	defer s.detaches.end(c.TID, at)
	s.pages.Instead(ctx, c, func(p *inject.Process, t *inject.Thread) (uint64, error) {
		parts := attachment(o.In(p.PID), at)
		if len(parts) == 0 { // another thread was faster
			return 0, unix.EINVAL
		}
		var b inject.Batch
		for _, m := range parts { // that detaches what shmat(2) has made, too
			b.Call("detach a segment", unix.SYS_MUNMAP, m.Start, m.End-m.Start)
		}
		if err := t.Run(&b); err != nil {
			return 0, err
		}
		limited, cancel := context.WithTimeout(ctx, tellTime)
		defer cancel()
		// If the home does not hear of it, it finds out by itself.
		u := &Use{Identifier: identifierOf(o.Key), Pid: int32(p.PID)}
		_, _ = s.ask(limited, o.Key.Home, methodDetach, u, s.detached)
		return 0, nil
	})
}
