package image

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// Need has the process refused by a machine that has not this very file or directory under the same name.
func (s *Snapshot) Need(fd int) error {
	n, err := s.takeInode(ownLink(fd), false)
	if err == nil {
		s.Inodes[n-1].Watched = true // which asks for the same
	}
	return err
}

// NeedFiles does so for the files that it has open, and fails if one would not be quite the same to it elsewhere.
func (s *Snapshot) NeedFiles() error {
	for _, f := range s.open {
		switch {
		case f.Kind == "file" && f.Flags&unix.O_APPEND != 0 && !s.cfs[s.Inodes[f.Inode-1].Device]:
			return fmt.Errorf("%s: nodes that append to one file may lose lines", f)
		case f.Kind == "file":
			s.Inodes[f.Inode-1].Watched = true
		case f.Kind == kindServed && f.fd > 0: // an output to which its parent appends, too
		case !slices.Contains([]string{KindStream, KindTerminal, "pipe", "device"}, f.Kind):
			return fmt.Errorf("%s is local to this node", f)
		}
	}
	return nil
}
