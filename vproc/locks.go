package vproc

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/locktab"
	"ssi/vproc/procfs"
)

// Locks returns the table of the cluster's file locks. The caller runs it.
func (s *Space) Locks() *locktab.Table { return s.locks }

// usersMounts returns the mounts of the view; none if there is no view yet.
func (s *Space) usersMounts() ([]proc.Mount, error) {
	plain, err := os.Open("/proc") // the node daemon must not read the /proc of the view
	if err != nil {
		return nil, err
	}
	defer func() { _ = plain.Close() }()
	var text []byte
	err = procfs.InView(s.keep, func() error {
		fd, err := unix.Openat(int(plain.Fd()), "thread-self/mountinfo", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		f := os.NewFile(uintptr(fd), "mountinfo")
		text, err = io.ReadAll(f)
		return errors.Join(err, f.Close())
	})
	if errors.Is(err, procfs.ErrNoView) {
		return nil, nil
	}
	return proc.Mounts(string(text)), err
}
