package dsm

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/gate"
	"ssi/internal/mapguard"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// This file handles the system calls that are correct only while an object is native.

// ReturnTime is how long such a call waits for an object to become native before it fails.
const ReturnTime = 5 * time.Second

// anyObject is the name in stops.passed of a call whose object is not known.
const anyObject = ""

// PassExclusive is Pass for a mapping at home that cannot be registered, as in a 32-bit program. Other nodes
// cannot join the object while the mapping exists. The call fails with refusal if they use the object already.
func (s *Service) PassExclusive(ctx context.Context, c *gate.Call, key Key, refusal unix.Errno) {
	if s.Pass(c, key) {
		return
	}
	waiting, end, e := c.Wait(ctx, uint32(statusOf(c.TID, "Uid")[0]))
	if e != 0 {
		c.Fail(e)
		return
	}
	defer end()
	limited, cancel := context.WithTimeout(waiting, ReturnTime)
	defer cancel()
	for range retry.Until(limited, 10*time.Millisecond, 100*time.Millisecond) {
		if s.Pass(c, key) {
			return
		}
	}
	if ctx.Err() == nil {
		c.Fail(refusal)
	}
}

// guard has the kernel refuse the mappings that this daemon does not catch: private ones, and those of services. The
// caller keeps the object from becoming native, and does not hold s.mu.
func (o *Object) guard() {
	if err := o.s.guard.Add(mapguard.File{FD: o.fd, FUSE: o.seen}); err != nil {
		o.s.unguarded.Do(func() {
			o.s.h.Log.Warn("MAP_PRIVATE and shmat by services can see wrong data in memory that other nodes use",
				"op", "dsm", "err", err)
		})
		return
	}
	o.s.mu.Lock()
	defer o.s.unlock()
	o.guarded = true
}

func (o *Object) unguard() {
	if o.guarded {
		o.guarded = false
		o.s.guard.Remove(mapguard.File{FD: o.fd, FUSE: o.seen})
	}
}

// guardRecovered guards the objects of an earlier daemon that have members or have lost pages, and then ends that
// daemon's guard. It must be called before this daemon maps an object or serves calls.
func (s *Service) guardRecovered() {
	var shared []*Object
	s.mu.Lock()
	for o := range s.all {
		if o.home != nil && len(o.visits)+o.home.Lost() > 0 {
			shared = append(shared, o)
		}
	}
	s.unlock()
	for _, o := range shared {
		o.guard()
	}
	previous, missing := s.h.Keep.Take(guardName)
	if s.guard.Keep(s.storeGuard); missing != nil {
		return
	}
	if err := mapguard.End(previous); err != nil { // systemd may still have a duplicate
		s.h.Log.Warn("cannot end the mapping guard of the previous iod", "op", "dsm", "err", err)
	}
}

// guardName is the name under which PID 1 keeps the guard.
const guardName = "shared memory guard"

// storeGuard has PID 1 keep the guard in force during a restart; see mapguard.Guard.Keep.
func (s *Service) storeGuard(f *os.File) {
	var err error
	if f != nil {
		err = s.h.Keep.Put(guardName, f)
	}
	if f == nil || err != nil {
		err = errors.Join(err, s.h.Keep.Drop(guardName))
	}
	if err != nil {
		s.h.Log.Warn("cannot store the mapping guard; it will not apply while iod restarts", "op", "dsm", "err", err)
	}
}

// registerRecovered registers what services have mapped during a restart without a guard.
func (s *Service) registerRecovered() {
	for _, o := range s.Objects("") {
		s.mu.Lock()
		if len(o.visits) > 0 && !o.registered {
			o.begin()
		}
		o.release()
		s.unlock()
	}
}

// AllowMapping lets a thread map objects that other nodes use, until end is called.
func (s *Service) AllowMapping(tid int) (end func()) { return s.guard.Allow(tid) }

// nativeOnly handles a call that bypasses userfaultfd(2) for the range in its first two arguments: MADV_REMOVE and
// remap_file_pages(2). It fails with EINVAL if the range has memory that nodes share.
func (s *Service) nativeOnly(_ context.Context, c *gate.Call) {
	s.mu.Lock()
	s.note(s.passed, c.TID, anyObject) // a node that joins from now on waits for the call
	s.unlock()
	for m := range sys.Mappings(c.TID, c.Args[0]) {
		if m.Start >= c.Args[0]+c.Args[1] {
			return
		}
		if o := s.First("", func(o *Object) bool { return o.is(c.TID, m) && !o.State().Native }); o != nil {
			o.Close()
			c.Fail(unix.EINVAL)
			return
		}
	}
}
