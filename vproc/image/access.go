package image

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// checkAccess follows findInodes, which uses the rights of root.
func (r *Restorer) checkAccess() error {
	if r.job == nil || !r.job.CheckAccess {
		return nil
	}
	return r.mayOpen(r.root, r.found)
}

// CheckAccess fails if a restart by its owner, with SavedJob.CheckAccess, would refuse the process now.
func (s *Snapshot) CheckAccess() error {
	if err := s.checkOneUser(); err != nil {
		return err
	}
	root, err := unix.Open(s.path("root"), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(root) }()
	return s.mayOpen(root, nil)
}

// mayOpen fails unless the process could itself open its files below a root directory. If found is not nil, it has
// the files that the process will get; their paths may already lead to others.
func (p *Process) mayOpen(root int, found []int) error {
	user := p.fileUser()
	check := func(i int, in *Inode) error {
		fd, err := lookIn(root, in.Path)
		if err != nil {
			return err
		}
		defer func(fd int) { _ = unix.Close(fd) }(fd)
		if len(in.Removed) > 0 { // it is empty
			return nil
		} else if found != nil {
			fd = found[i]
		}
		return unix.Faccessat2(fd, "", p.accessTo(uint32(i+1)), unix.AT_EMPTY_PATH|unix.AT_EACCESS)
	}
	return sys.As(user, func() error {
		for i, in := range p.Inodes {
			if in.Unlinked { // the process gets a private copy
				continue
			} else if err := check(i, in); err != nil {
				return fmt.Errorf("user %d cannot open %s: %w", user.UID, in.Path, err)
			}
		}
		return nil
	})
}

// fileUser returns the credentials with which the process opens files.
func (p *Process) fileUser() sys.Credentials {
	c := p.Credentials
	return sys.Credentials{UID: uint32(c.Users[3]), GID: uint32(c.Groups[3]), Groups: c.supplementary()}
}

// accessTo returns the mode of access(2) that the process needs for an inode.
func (p *Process) accessTo(n uint32) (mode uint32) {
	in := p.Inodes[n-1]
	if in.Mapped || in.Watched || n == p.Exe {
		mode |= unix.R_OK
	}
	if slices.ContainsFunc(p.Areas, func(a *Area) bool { return a.Inode == n && a.has("sh") }) {
		mode |= unix.W_OK
	}
	for _, f := range p.Files {
		if f.Inode != n || f.Flags&unix.O_PATH != 0 {
			continue
		}
		if f.mode() != unix.O_WRONLY {
			mode |= unix.R_OK
		}
		if f.mode() != unix.O_RDONLY {
			mode |= unix.W_OK
		}
	}
	return mode
}
