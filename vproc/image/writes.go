package image

import (
	"cmp"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// A CFS file is opened again when its process is restored. fsync(2) on the new descriptor could not tell whether the
// source had died with earlier writes, or whether these had failed. So Take has them stored while it describes the
// rest of the process, and records the errors that the process has yet to see.

// pendingSync is a CFS file that is being stored.
type pendingSync struct {
	inode *Inode
	open  func() (int, error)
}

// startSync begins to store this node's changes to the file fd, if it is a regular file on CFS. open returns another
// such descriptor.
func (s *Snapshot) startSync(in *Inode, fd int, open func() (int, error)) error {
	if !s.cfs[in.Device] || !in.regular() {
		return nil
	}
	started, err := unix.IoctlRetInt(fd, sys.CFSStartSync)
	if err != nil && !errors.Is(err, unix.ENOTTY) { // ENOTTY: the cfs daemon is of an earlier release
		return fmt.Errorf("store its writes: %w", err)
	} else if err == nil && started != 0 {
		s.syncs = append(s.syncs, pendingSync{in, open})
	}
	return nil
}

// syncMapped calls startSync for the shared mappings, which need not have a descriptor.
func (s *Snapshot) syncMapped() error {
	for i, in := range s.Inodes {
		if !in.Mapped || !in.Written || !s.cfs[in.Device] {
			continue
		}
		open := func() (int, error) { return openMapped(s.links[i]) }
		fd, err := open()
		if err == nil {
			err = s.startSync(in, fd, open)
			_ = unix.Close(fd) // the process gets any error itself
		}
		if err != nil {
			return fmt.Errorf("%s: %w", in.Path, err)
		}
	}
	return nil
}

// openMapped opens a mapped file. The mapping's own open file is out of reach, so the new one takes the error that any
// writer on this node has pending.
func openMapped(link string) (int, error) {
	fd, err := unix.Open(link, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	if err := unix.IoctlSetPointerInt(fd, sys.CFSSetWriteError, 0); err != nil && !errors.Is(err, unix.ENOTTY) {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// finishSyncs waits until the files are stored.
func (s *Snapshot) finishSyncs() error {
	for _, p := range s.syncs {
		var lost int
		fd, err := p.open()
		if err == nil {
			lost, err = unix.IoctlRetInt(fd, sys.CFSFinishSync)
			_ = unix.Close(fd) // the process gets any error itself
		}
		if err != nil {
			return fmt.Errorf("store its writes to %s: %w", p.inode.Path, err)
		}
		p.inode.WriteError = cmp.Or(p.inode.WriteError, uint32(lost))
	}
	return nil
}

// finishFile restores the pending error of a descriptor. That comes last, because the process closes copies of the
// descriptor while it is restored.
func finishFile(r *Restorer, f *File, _ *inject.Batch) error {
	if f.Inode == 0 || r.Inodes[f.Inode-1].WriteError == 0 || r.found[f.Inode-1] < 0 || f.Flags&unix.O_PATH != 0 {
		return nil
	}
	fd, err := r.keep(r.p.File(f.first()))
	if err != nil {
		return err
	}
	return restoreWriteError(r.Inodes[f.Inode-1], fd)
}

// restoreWriteError makes a new descriptor of an inode report the error that the old one had pending.
func restoreWriteError(in *Inode, fd int) error {
	if in.WriteError == 0 {
		return nil
	}
	if err := unix.IoctlSetPointerInt(fd, sys.CFSSetWriteError, int(in.WriteError)); err != nil {
		return fmt.Errorf("a write to %s has failed (%w), and the file here cannot report that: %w", in.Path,
			unix.Errno(in.WriteError), err)
	}
	return nil
}
