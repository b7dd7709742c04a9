package steer

import (
	"fmt"
	"net"
	"net/netip"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Served describes the files, relays and sockets that would fail for migrated processes if this node were rebooted.
func (s *Steering) Served() (what []string) {
	links := s.c.Links != nil && s.c.Links.InUse()
	virtual, saves := virtualAddresses(), s.savesRoutes()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.files) > 0 {
		what = append(what, fmt.Sprintf("%d files that are open in migrated processes", len(s.files)))
	} else if links || len(s.relays) > 0 {
		what = append(what, "pipes or Unix sockets that are relayed for migrated processes")
	}
	var directed, unsaved int
	for f, r := range s.routes {
		switch {
		case r.guest != nil || f.peerOnOwner():
		case f.connection() && virtual[f.Local.addr().Unmap()]: // the director forgets it when this node leaves
			directed++
		case !saves:
			unsaved++
		}
	}
	if directed > 0 {
		what = append(what, fmt.Sprintf("%d connections of migrated processes to a virtual address", directed))
	}
	if unsaved > 0 {
		what = append(what, fmt.Sprintf("%d sockets of migrated processes, and no disk for its state", unsaved))
	}
	return what
}

// virtualAddresses returns the addresses of the loopback interface that other machines can use.
func virtualAddresses() map[netip.Addr]bool {
	virtual := map[netip.Addr]bool{}
	if lo, err := net.InterfaceByName("lo"); err == nil {
		addrs, _ := lo.Addrs() // then it has none
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLoopback() {
				virtual[p.Addr()] = true
			}
		}
	}
	return virtual
}

// savesRoutes reports whether Config.SavedFile would survive a reboot.
func (s *Steering) savesRoutes() bool {
	var st unix.Statfs_t
	return s.c.SavedFile != "" && unix.Statfs(filepath.Dir(s.c.SavedFile), &st) == nil &&
		st.Type != unix.TMPFS_MAGIC && st.Type != unix.RAMFS_MAGIC
}
