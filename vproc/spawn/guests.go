package spawn

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// guestsName begins the names of the cgroups of guests, below that of the role; a number
// follows.
const guestsName = "guests."

// Guests creates the processes that users of other nodes have here. They are in a cgroup
// of their own, so that one write ends them all, even one that is being created, and none
// that users of this node started. Its methods are safe for concurrent use.
type Guests struct {
	client *Client
	base   string // directory of the role's cgroup; empty: there is none

	mu  sync.Mutex
	dir *os.File // the cgroup of new ones; nil: none yet
}

// NewGuests makes Guests of client; base is keeper.CgroupEnv.
func NewGuests(client *Client, base string) *Guests { return &Guests{client: client, base: base} }

// Spawn is Client.Spawn for a guest.
func (g *Guests) Spawn(ctx context.Context, s *proc.Spec, files []*os.File) (pid int32, pidfd *os.File, err error) {
	return g.SpawnRecorded(ctx, s, files, nil)
}

// SpawnRecorded is Client.SpawnRecorded for a guest.
func (g *Guests) SpawnRecorded(ctx context.Context, s *proc.Spec, files []*os.File, record Recorder) (pid int32,
	pidfd *os.File, err error) {
	if g.base == "" {
		return g.client.SpawnRecorded(ctx, s, files, record)
	}
	dir, err := g.cgroup()
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = dir.Close() }()
	return g.client.SpawnRecorded(ctx, s, append(files[:len(files):len(files)], dir), record)
}

// Recover is the same as Client.Recover.
func (g *Guests) Recover(stored *os.File, sent bool) (pid int32, pidfd *os.File, err error) {
	return g.client.Recover(stored, sent)
}

// cgroup returns the directory for a new guest, which the caller closes. A cgroup that
// was ever killed gets no new processes: Linux 6.18 may kill these, too.
func (g *Guests) cgroup() (*os.File, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for n := 0; g.dir == nil; n++ {
		path := filepath.Join(g.base, guestsName+strconv.Itoa(n))
		_ = os.Remove(path) // empty, of an earlier daemon
		err := os.Mkdir(path, 0o755)
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		if err == nil {
			g.dir, err = os.Open(path)
		}
		if err != nil {
			return nil, fmt.Errorf("cgroup for remote commands: %w", err)
		}
	}
	fd, err := unix.FcntlInt(g.dir.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("cgroup for remote commands: %w", err)
	}
	return os.NewFile(uintptr(fd), g.dir.Name()), nil
}

// Kill ends all guests, also those of an earlier daemon. It returns once the kernel was
// told. With an error some may live.
func (g *Guests) Kill() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.dir != nil {
		_ = g.dir.Close()
		g.dir = nil
	}
	return g.eachCgroup(func(dir string) error {
		return os.WriteFile(filepath.Join(dir, "cgroup.kill"), []byte("1"), 0)
	})
}

// enterCgroup has this process, and what it creates, be in the cgroup of the guests whose
// directory is dir, or for -1 in its own. It stays there for the next request: a change
// takes the kernel up to some milliseconds. If the guests are killed meanwhile the role is,
// too, and is started anew.
func (s *server) enterCgroup(dir int) error {
	var st unix.Stat_t // its zero value stands for the own cgroup
	if dir >= 0 {
		if err := unix.Fstat(dir, &st); err != nil {
			return err
		}
	}
	if st.Ino == s.cgroup {
		return nil
	}
	if dir < 0 {
		dir = int(s.home.Fd())
	}
	fd, err := unix.Openat(dir, "cgroup.procs", unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	_, err = unix.Write(fd, []byte("0"))
	_ = unix.Close(fd)
	if err == nil {
		s.cgroup = st.Ino
	}
	return err
}
