package migrate

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/image"
	"ssi/vproc/loadlist"
)

// Launch starts a program on another node by migrating its process before the first instruction. The process must be
// held in execve(2) until told is called or ctx ends. names are absolute paths that must refer to the same files on
// the target; for a missing file, its directory must be the same.
func (co *Coordinator) Launch(ctx context.Context, pid id.PID, to id.Node, names []string, told func()) error {
	if co.c.Places.Here(pid) {
		return errno.New(errno.Permission, "", 0, "it was explicitly started on or migrated to this node")
	}
	m := &source{interrupted: told}
	m.Levelled = true
	m.MigrateProcess = api.MigrateProcess{PID: pid, To: to, Memory: api.MemoryFull}
	for _, name := range names {
		m.Names = append(m.Names, []byte(name))
	}
	return co.attempt(ctx, m)
}

// Level migrates a running process for load levelling. Unlike Move, it refuses to change the type of an open file.
func (co *Coordinator) Level(ctx context.Context, pid id.PID, to id.Node) error {
	order := order{PID: pid, To: to, Levelled: true}
	return co.migrate(ctx, &source{order: order})
}

// checkLaunch fails unless a program migrated by Launch will see the same files on the target. The check is strict
// because the user did not request the migration.
func (m *source) checkLaunch(s *image.Snapshot) error {
	if m.Names == nil {
		return nil
	}
	if r := m.p.Main().Registers; r.Call != unix.SYS_EXECVE || r.AX != 0 {
		return errors.New("it is not stopped at the end of execve")
	}
	if err := s.NeedFiles(); err != nil {
		return err
	}
	root, err := os.Open(fmt.Sprintf("/proc/%d/root", m.PID))
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	for _, name := range m.Names {
		fd, err := nearest(root, string(name))
		if err == nil {
			err = s.Need(fd)
			_ = unix.Close(fd)
		}
		if err != nil {
			return fmt.Errorf("%.80q: %w", name, err)
		}
	}
	return nil
}

// nearest opens the longest existing prefix of an absolute path. For a dangling symbolic link, it opens the link.
func nearest(root *os.File, name string) (int, error) {
	for {
		fd, err := loadlist.Look(root, name, 0)
		if errors.Is(err, unix.ENOENT) {
			fd, err = loadlist.Look(root, name, unix.O_NOFOLLOW)
		}
		if name == "/" || !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ENOTDIR) &&
			!errors.Is(err, unix.ENAMETOOLONG) {
			return fd, err
		}
		name = name[:max(1, strings.LastIndexByte(name, '/'))]
	}
}
