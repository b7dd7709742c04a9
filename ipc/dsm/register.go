package dsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/gate"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

const (
	// maxRounds is how often all processes are looked at, while they fork faster than they are registered.
	maxRounds = 50
	// endTime is for a process that could not be stopped because it was ending, or executing a program.
	endTime = 20 * time.Millisecond
)

// Request is the arguments of mmap(2).
type Request struct {
	At, Length, Offset uint64
	Prot, Flags        int
	FD                 int        // of the caller; -1: it has none
	ReadOnly           bool       // it may never write to the object
	Occupied           unix.Errno // if set, it stands for EEXIST
}

// size returns the length, rounded up to whole pages.
func (r Request) size() uint64 { return (r.Length + pageSize - 1) &^ (pageSize - 1) }

// Mmap ends a caught mmap(2) of a descriptor that has these flags of open(2), and stands for the object: at home it
// must map that. See Pass and Map.
func (o *Object) Mmap(ctx context.Context, c *gate.Call, openFlags int) {
	r := Request{At: c.Args[0], Length: c.Args[1], Prot: int(c.Int(2)), Flags: int(c.Int(3)), FD: int(c.Int(4)),
		Offset: c.Args[5], ReadOnly: openFlags&unix.O_ACCMODE != unix.O_RDWR}
	if !o.atHome() {
		r.FD = -1
	}
	if openFlags&unix.O_ACCMODE == unix.O_WRONLY ||
		r.ReadOnly && r.Prot&unix.PROT_WRITE != 0 && r.Flags&unix.MAP_TYPE != unix.MAP_PRIVATE {
		c.Fail(unix.EACCES)
	} else if !o.s.Pass(c, o.Key) {
		o.Map(ctx, c, r)
	}
}

// Map ends a caught call with a mapping of the object, which is registered before the program runs, and reports
// whether that has succeeded.
func (o *Object) Map(ctx context.Context, c *gate.Call, r Request) bool {
	defer o.hold()()
	return o.s.Instead(ctx, c, func(p *inject.Process, t *inject.Thread) (uint64, error) {
		defer o.s.AllowMapping(t.TID)()
		return o.mapIn(p, t, r)
	})
}

// Adopt has the caller's own kernel make a caught call that may map the object, and registers what it has mapped
// before the program runs.
func (o *Object) Adopt(ctx context.Context, c *gate.Call) {
	defer o.hold()()
	o.s.Instead(ctx, c, func(p *inject.Process, t *inject.Thread) (uint64, error) {
		defer o.s.AllowMapping(t.TID)()
		at, err := call(t, c.Nr, c.Args[0], c.Args[1], c.Args[2], c.Args[3], c.Args[4], c.Args[5])
		if err != nil {
			return 0, err
		}
		if err = o.registerIn(p); err != nil {
			if m, is := sys.MappingAt(p.PID, at); is {
				_, _ = call(t, unix.SYS_MUNMAP, m.Start, m.End-m.Start)
			}
		}
		return at, err
	})
}

// hold keeps it from being native.
func (o *Object) hold() (release func()) {
	o.s.mu.Lock()
	defer o.s.unlock()
	o.holdLocked()
	return func() {
		o.s.mu.Lock()
		defer o.s.unlock()
		o.holds--
	}
}

func (o *Object) holdLocked() {
	if o.holds++; o.native() {
		o.direct(nil)
	}
}

// mapIn gives a process a registered mapping. That has no rights before: the kernel might fill its page table.
//
// A userfaultfd takes no shared mapping that can never be written to. Such a one is private instead, and shows the
// pages of the file all the same.
func (o *Object) mapIn(p *inject.Process, t *inject.Thread, r Request) (at uint64, _ error) {
	uffd, err := newUserfault(p, t)
	if err != nil {
		return 0, err
	}
	defer func() { _ = uffd.Close() }()
	lent := r.FD < 0
	if lent {
		if r.FD, err = o.lendFile(p, t, r.ReadOnly); err != nil {
			return 0, err
		}
	}
	if r.ReadOnly {
		r.Flags = r.Flags&^unix.MAP_TYPE | unix.MAP_PRIVATE
	}
	if err = p.Tidy(); err == nil { // its memory for arguments may be where the program wants this
		at, err = call(t, unix.SYS_MMAP, r.At, r.Length, unix.PROT_NONE, r.Flags&^unix.MAP_POPULATE, r.FD, r.Offset)
	}
	if lent {
		_, _ = t.Call("", unix.SYS_CLOSE, r.FD)
	}
	if errors.Is(err, unix.EEXIST) && r.Occupied != 0 {
		return 0, r.Occupied
	} else if err != nil {
		return 0, err
	}
	size := r.size()
	err = o.register(p.PID, uffd, window{at, at + size, r.Offset}, r.Flags&unix.MAP_TYPE == unix.MAP_PRIVATE)
	if err == nil {
		_, err = call(t, unix.SYS_MPROTECT, at, size, r.Prot&(unix.PROT_READ|unix.PROT_WRITE|unix.PROT_EXEC))
	}
	if err != nil {
		_, _ = call(t, unix.SYS_MUNMAP, at, size)
	}
	return at, err
}

// call has a thread make one. What the kernel says to that is an errno that is not wrapped.
func call(t *inject.Thread, nr int, args ...any) (uint64, error) {
	var b inject.Batch
	c := b.Try(nr, args...)
	if err := t.Run(&b); err != nil {
		return 0, fmt.Errorf("call %d: %w", nr, err)
	}
	return uint64(c.Value), c.Err()
}

// register serves a mapping of a process that stands still, by a new userfaultfd of that. uffd stays the caller's.
func (o *Object) register(pid int, uffd *os.File, w window, private bool) error {
	user := uint32(statusOf(pid, "Uid")[0])
	o.s.mu.Lock()
	defer o.s.unlock()
	if !o.s.hasRoom(user) {
		return fmt.Errorf("register %s: user %d has too many shared mappings: %w", o.Key, user, unix.ENOMEM)
	}
	own, err := unix.FcntlInt(uffd.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("register %s: %w", o.Key, err)
	}
	m, err := o.add(unpolled(own), layout{Private: private, Windows: windows{w}, User: user})
	if err = cmp.Or(err, m.uffd.RegisterShared(w.Start, w.End)); err != nil {
		m.close()
		return fmt.Errorf("register %s at %#x: %w", o.Key, w.Start, err)
	}
	return nil
}

// RegisterLate starts to register the mappings that were made at home without a caught call since another node joined.
// It reports false if the object is not registered, or a mapping is being made.
func (o *Object) RegisterLate() bool {
	o.s.mu.Lock()
	defer o.s.unlock()
	if !o.registered || o.holds > 0 || o.home == nil || o.home.Alone() {
		return false
	}
	o.registered = false
	o.begin()
	return true
}

// registerAll registers the mappings that processes at home have made while the object was native. A child that is
// forked before its parent is registered is found in the next round.
func (o *Object) registerAll() error {
	s := o.s
	if err := sys.ServesFaults(); err != nil {
		return fmt.Errorf("userfaultfd: %w", err)
	}
	if err := o.awaitPassed(); err != nil {
		return err
	}
	o.guard()
	for range maxRounds {
		clean := true
		for _, pid := range proc.Others() {
			wanted := func() bool { return len(o.unregisteredIn(pid)) > 0 }
			if !wanted() {
				continue
			}
			clean = false
			err := s.stop(s.ctx, pid, wanted, nil, o.registerIn)
			if err != nil && retry.Pause(s.ctx, endTime) == nil && wanted() {
				err = s.stop(s.ctx, pid, wanted, nil, o.registerIn)
			}
			if err != nil && wanted() {
				return fmt.Errorf("process %d: %w", pid, err)
			}
		}
		if clean {
			return nil
		}
	}
	return errors.New("new processes keep mapping the memory")
}

// awaitPassed waits for the calls that were continued while the object was native. A thread stops only after its call.
func (o *Object) awaitPassed() error {
	s := o.s
	s.mu.Lock()
	late := maps.Clone(s.passed)
	s.unlock()
	for tid, p := range late {
		if p.name != o.Key.Name && p.name != anyObject {
			continue
		}
		if pid := processOf(tid); pid != 0 {
			// After any other error, registerAll meets the mapping again.
			err := s.stop(s.ctx, pid, func() bool { return tracerOf(pid) == 0 }, nil, o.registerIn)
			if errors.Is(err, context.DeadlineExceeded) {
				return fmt.Errorf("process %d: %w", pid, err)
			}
		}
		s.mu.Lock()
		if s.passed[tid] == p {
			delete(s.passed, tid)
		}
		s.unlock()
	}
	return nil
}

// registerIn registers the mappings of a process. Two kinds take no userfaultfd, and are replaced by one of the same
// file: see mapIn for the first; the other are those of shmat(2), which the kernel does not take for shared memory.
func (o *Object) registerIn(p *inject.Process) error {
	t := p.Main()
	defer o.s.divert(t.TID)()
	for _, a := range o.unregisteredIn(p.PID) {
		uffd, err := newUserfault(p, t)
		if err != nil {
			return err
		}
		w, private := window{a.Start, a.End, a.Offset}, !a.has("sh")
		if err = o.register(p.PID, uffd, w, private); errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) {
			if err = o.replace(p, t, a); err == nil {
				err = o.register(p.PID, uffd, w, private)
			}
		}
		if _ = uffd.Close(); err != nil {
			return err
		}
	}
	return nil
}

func (o *Object) replace(p *inject.Process, t *inject.Thread, a area) error {
	prot, flags := 0, unix.MAP_FIXED|unix.MAP_PRIVATE
	if a.has("sh") {
		flags = unix.MAP_FIXED | unix.MAP_SHARED
	}
	for flag, bit := range map[string]int{"rd": unix.PROT_READ, "wr": unix.PROT_WRITE, "ex": unix.PROT_EXEC} {
		if a.has(flag) {
			prot |= bit
		}
	}
	fd, err := o.lendFile(p, t, !a.has("sh"))
	if err != nil {
		return err
	}
	defer func() { _, _ = t.Call("", unix.SYS_CLOSE, fd) }()
	var b inject.Batch
	b.Call("remap shared memory", unix.SYS_MMAP, a.Start, a.End-a.Start, prot, flags, fd, a.Offset)
	for flag, advice := range map[string]int{"dc": unix.MADV_DONTFORK, "dd": unix.MADV_DONTDUMP} {
		if a.has(flag) {
			b.Call("madvise", unix.SYS_MADVISE, a.Start, a.End-a.Start, advice)
		}
	}
	return t.Run(&b)
}
