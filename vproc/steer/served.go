package steer

import (
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/netconf"
)

// Served describes the files, relays and sockets that would fail for migrated processes if this node were rebooted.
// If the node is drained, it hands over its connections to virtual addresses, and reports those that are left.
func (s *Steering) Served(drained bool) (what []string) {
	var directed, unsaved int
	if drained {
		directed = s.handOver()
	}
	links := s.c.Links != nil && s.c.Links.InUse()
	virtual, saves := virtualAddresses(), s.savesRoutes()
	floating, _ := netconf.FloatingAddresses() // the survey reports the error
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.files) > 0 {
		what = append(what, fmt.Sprintf("%d files that are open in migrated processes", len(s.files)))
	} else if links || len(s.relays) > 0 {
		what = append(what, "pipes or Unix sockets that are relayed for migrated processes")
	}
	for f, r := range s.routes {
		if !saves && r.guest == nil && !f.peerOnOwner() && !f.directed(virtual) {
			unsaved++
		}
		if slices.Contains(floating, f.Local.addr()) && !f.peerOnOwner() &&
			!slices.Contains(what, api.ForwardedServiceSockets) {
			what = append(what, api.ForwardedServiceSockets)
		}
	}
	if directed > 0 {
		what = append(what, fmt.Sprintf("%d connections of migrated processes to a virtual address", directed))
	} else if drained && s.holdsPortForDirector() {
		what = append(what, "the port of a listener that has just moved")
	}
	if unsaved > 0 {
		what = append(what, fmt.Sprintf("%d sockets of migrated processes, and no disk for its state", unsaved))
	}
	return what
}

// savesRoutes reports whether Config.SavedFile would survive a reboot.
func (s *Steering) savesRoutes() bool {
	var st unix.Statfs_t
	return s.c.SavedFile != "" && unix.Statfs(filepath.Dir(s.c.SavedFile), &st) == nil &&
		st.Type != unix.TMPFS_MAGIC && st.Type != unix.RAMFS_MAGIC
}
