package server

import (
	"errors"
	"runtime"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/sys"
)

const (
	maxCredit            = 64 << 20
	minCredit            = 4 << 20
	minSpares, maxSpares = 256, 2048
	// changeCost is what a change may take beside its data: a block of a directory, of extents.
	changeCost = 8 << 10
)

// space is the room on the disk. While there is plenty, clients need not wait to learn that a change has found some.
type space struct {
	credit uint64 // of each client
	spares int    // so many inodes may be made ahead for each
	spent  uint64 // since it was measured
}

// measure looks at the disk, and tells the clients when they must begin to wait, or need not any more.
func (s *Server) measure() {
	var st unix.Statfs_t
	var now space
	if unix.Fstatfs(s.files.root, &st) == nil && st.Flags&unix.ST_RDONLY == 0 && !sys.HasQuotas(s.files.root) {
		// All clients together may use up a quarter before they hear anything.
		share := uint64(4 * max(1, len(s.sessions)))
		now.credit = maxCredit
		if st.Blocks > 0 {
			now.credit = min(maxCredit, st.Bavail*uint64(st.Bsize)/share)
		}
		now.spares = maxSpares
		if st.Files > 0 {
			now.spares = int(min(maxSpares, st.Ffree/share))
		}
		if now.credit < minCredit || now.spares < minSpares {
			now = space{}
		}
	}
	if s.snapshot != nil {
		s.snapshot.take(0)
	}
	news := (now.credit == 0) != (s.space.credit == 0)
	s.space = now
	if news {
		for node := range s.sessions {
			s.tell(node, &rpc.Reply{Kind: rpc.News})
		}
	}
}

// spend is called before a change of so many bytes. It may let go of Server.mu.
func (s *Server) spend(bytes int) {
	s.space.spent += uint64(bytes) + changeCost
	if s.space.spent > s.space.credit/4 {
		s.measure()
	}
	if s.space.spares == 0 {
		s.reap(true)
	}
}

// owner is the user whose quota and share of the disk count for a change; root while there is room for all.
func (s space) owner(r *rpc.Request) uint32 {
	if s.credit > 0 || r.Op == rpc.Setattr {
		return 0
	}
	return r.UID
}

// asUser calls f with all rights of root but two: to exceed a quota, and to take the blocks that are kept for root.
func asUser(uid uint32, f func() error) error {
	if uid == 0 {
		return f()
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	if err := unix.Capget(&head, &caps[0]); err != nil {
		return err
	}
	less := caps
	less[0].Effective &^= 1 << unix.CAP_SYS_RESOURCE
	err := errors.Join(unix.Setfsuid(int(uid)), unix.Capset(&head, &less[0]))
	if err == nil {
		err = f()
	}
	return errors.Join(err, unix.Setfsuid(0), unix.Capset(&head, &caps[0]))
}
