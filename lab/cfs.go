package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// CheckCFS says why a lab cannot serve a directory of this machine by CFS.
func CheckCFS(dir string) error {
	if _, _, err := unix.NameToHandleAt(unix.AT_FDCWD, dir, 0); err != nil {
		return errno.New(errno.Invalid, "lab", 0,
			"CFS needs file handles, which the file system of %s does not support (%w): "+
				"use a --root on another file system",
			dir, err)
	}
	return nil
}

// rootOptions is more options of the node's root file system: a server needs handles, and inode numbers that differ.
func (m *machine) rootOptions() []string {
	if m.s.opts.CFS && m.n == 1 {
		return []string{"index=on", "nfs_export=on", "xino=on"}
	}
	return nil
}

// rooted reports whether the users of a node have the root of all.
func (m *machine) rooted() bool {
	l, err := m.alive()
	if err == nil {
		_, err = os.Stat(fmt.Sprintf("/proc/%d/root%s", l.pid, api.RootMark))
	}
	return err == nil
}

// rootWait is how long a command waits for its node to get the shared root, as a machine's console does.
const rootWait = 10 * time.Second

// lacksRoot waits for a node to get the shared root, and reports whether it is still running without it.
func (l *Lab) lacksRoot(ctx context.Context, n id.Node) bool {
	if st, err := l.Status(ctx); err != nil || !st.CFS {
		return false
	}
	limited, cancel := context.WithTimeout(ctx, rootWait)
	defer cancel()
	for range retry.Until(limited, readyPoll, readyPoll) {
		if root, err := l.inside(ctx, n, false); err != nil || unix.Access(root+api.RootMark, unix.F_OK) == nil {
			return false
		}
	}
	return true
}

// kill ends all processes of a node. Those that wait for its CFS may wait for each other, also when they are killed,
// and the kernel stays: so its mounts are aborted then.
func (m *machine) kill(l *life) error {
	if !m.s.opts.CFS {
		return m.s.cg.kill(m.cgroup())
	}
	return sys.OnThread(func() error {
		inside := enter(l.pidfd) == nil // else it has ended
		if err := m.s.cg.kill(m.cgroup()); err != nil || !inside {
			return err
		}
		mounts, _ := os.ReadDir(cfsd.Dir) // none: it has no CFS yet
		for _, e := range mounts {
			_ = unix.Unmount(filepath.Join(cfsd.Dir, e.Name()), unix.MNT_FORCE|unix.UMOUNT_NOFOLLOW) // it is busy
		}
		return nil
	})
}

// killCFS does so with all nodes of a lab with CFS.
func (s *supervisor) killCFS() {
	for _, m := range s.all() {
		m.mu.Lock()
		l := m.life
		m.mu.Unlock()
		if s.opts.CFS && l != nil {
			_ = m.kill(l) // the cgroup of the lab is killed next, and says what is wrong
		}
	}
}
