package mounts

import (
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/proc"
)

// maxMountTime limits how long a running mount command, which may hang, keeps new mounts from being shared.
const maxMountTime = 10 * time.Second

// tracker knows which mounts have appeared during a running mount command.
type tracker struct {
	mu       sync.Mutex
	commands []*mountCommand
}

type mountCommand struct {
	started time.Time
	before  []proc.Mount
}

// undecided returns the directories of the mounts that a running command may still mark as local.
func (t *tracker) undecided(mounted []proc.Mount) (dirs []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.commands {
		if time.Since(c.started) < maxMountTime {
			dirs = append(dirs, newDirs(c.before, mounted)...)
		}
	}
	return dirs
}

// add records a command, given the mounts before its first call. The caller reports the command's end.
func (t *tracker) add(before []proc.Mount) (end func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := &mountCommand{time.Now(), before}
	t.commands = append(t.commands, c)
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.commands = slices.DeleteFunc(t.commands, func(o *mountCommand) bool { return o == c })
	}
}

// newDirs returns the directories of the mounts that may be shared, and are new or have changed between
// read-only and writable.
func newDirs(before, after []proc.Mount) (dirs []string) {
	for _, m := range after {
		shareable := canServe(m) || m.Kind == api.KindCFS || slices.Contains(networkTypes(), m.Kind)
		if shareable && !isPerNodeDir(m.Dir) && !slices.ContainsFunc(before, func(o proc.Mount) bool {
			return o.ID == m.ID && o.Dir == m.Dir && o.Dev == m.Dev && o.Writable() == m.Writable()
		}) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}
