package pid1

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// claimName is the file in the run directory that the one init of a place has locked
// (flock(2)): the kernel frees it with its holder, however that ends. It holds the cgroup of
// the users' processes until these were ended in order.
const claimName = "init.lock"

// claim is the hold of a place. Its zero value holds none.
type claim struct {
	f    *os.File
	left cgroup // of an init that was killed, or ""
}

// take claims a run directory. It fails, and has changed nothing, where another init runs.
func (c *claim) take(runDir string) error {
	if err := os.MkdirAll(runDir, 0o755); err != nil {
		return err
	}
	path := filepath.Join(runDir, claimName)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600) // not for users, who could lock it
	if err != nil {
		return err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return fmt.Errorf("another `ssi init` runs here and holds %s: nothing was changed", path)
		}
		return fmt.Errorf("lock %s: %w", path, err)
	}
	left, err := io.ReadAll(io.LimitReader(f, unix.PathMax))
	if err != nil {
		_ = f.Close()
		return err
	}
	c.f, c.left = f, cgroup(left)
	return nil
}

// note tells the next init what to end if this one cannot; "": nothing.
func (c *claim) note(g cgroup) error {
	if c.f == nil {
		return nil
	}
	if err := c.f.Truncate(0); err != nil {
		return err
	}
	_, err := c.f.WriteAt([]byte(g), 0)
	return err
}

// endLeft ends the users' processes of an init that was killed, unless the files that it kept
// for its roles outlived it: without these, what the gate catches of their calls fails.
func (d *initd) endLeft() {
	left := d.claim.left
	if slices.Contains(left.pids(), os.Getpid()) { // started from a shell of one of these users
		d.note(left.leave())
	}
	n := len(left.pids())
	if d.isInit || n == 0 || d.store.next("") != "" {
		return
	}
	d.log.Warn("an earlier `ssi init` was killed; terminating its user processes", "op", "start", "processes", n)
	d.cgroup = left
	if !d.endUsers() {
		d.log.Warn("some processes did not exit on SIGTERM", "op", "start", "after", termTime)
	}
	left.kill()
	d.await(killTime, func(bool) bool { return len(left.pids()) == 0 })
	left.remove() // a cgroup that was killed is not used again: see there
}
