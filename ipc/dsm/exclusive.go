package dsm

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/gate"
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
