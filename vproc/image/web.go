package image

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/vproc/socket"
)

// The first member of a migrating job that has a socket of the job's socket.Web describes all of them. It borrows
// those of the later members, like the other ends of its pipes.

// socketInode returns the inode in a link of /proc, or 0 if that is not a socket's.
func socketInode(link string) (inode uint64) {
	_, _ = fmt.Sscanf(link, "socket:[%d]", &inode)
	return inode
}

// findWeb looks at the sockets of all members, once.
func (s *Snapshot) findWeb() error {
	if s.set.web != nil || !s.InJob() || s.keeper == nil {
		return nil
	}
	web, seen := &socket.Web{Inspector: s.survey.inspector}, map[uint64]bool{0: true}
	for _, o := range s.set.files {
		inode := socketInode(o.link)
		if seen[inode] {
			continue
		}
		own, err := o.of.File(o.fd)
		if err != nil {
			return err
		}
		web.Add(o.pid, own, inode, func() (int, error) {
			if err := sharedWith(s.sharer(&openFile{link: o.link, inode: inode})); err != nil {
				return -1, err
			}
			return o.of.File(o.fd)
		})
		seen[inode], _ = true, unix.Close(own)
	}
	s.set.web = web
	return web.Complete(isSystemLog)
}

// inWeb reports whether a file is a member of the job's web.
func (s *Snapshot) inWeb(link string) bool { return s.set != nil && s.set.web.Has(socketInode(link)) }

// inBacklog reports whether a file is a TCP listener of the job with pending connections, or one of their clients.
func (s *Snapshot) inBacklog(link string) bool {
	return s.set != nil && s.set.web.Backlog(socketInode(link)) != nil
}

// borrowWeb adds the members of the web that only later processes have.
func (s *Snapshot) borrowWeb() error {
	if s.set.webBorrowed {
		return nil
	}
	s.set.webBorrowed = true
	seen := map[string]bool{}
	for _, o := range s.set.files {
		if seen[o.link] || !s.inWeb(o.link) {
			continue
		}
		if seen[o.link] = true; o.pid != s.p.Task() {
			if err := s.borrow(o); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Snapshot) describeMember(f *openFile) (err error) {
	if err := sharedWith(s.sharer(f)); err != nil {
		return err
	} else if f.carries() {
		return fmt.Errorf("descriptors are queued in the socket; %w", socket.ErrBusy)
	}
	f.Kind = kindSteered
	f.Data, err = s.keeper.TakeMember(f.own, s.set.web, s.boundOnCFS(f))
	return err
}
