package image

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// kindOfNode is that of a device that stays the one of its node: the process opens it again, by its Path below
// /cluster. That is the same to it for a disk, a terminal and the generator of random numbers, whose open files have
// no state but flags and offset.
const kindOfNode = "device of a node"

// takeOfNode describes a file if it is such a device, or one of another node.
func (s *Snapshot) takeOfNode(f *openFile) (is bool, err error) {
	if s.keeper == nil || f.Passed || f.Flags&unix.O_PATH != 0 || isDevice(f) {
		return false, nil
	}
	kind := f.stat.Mode & unix.S_IFMT
	below, far := strings.CutPrefix(f.link, api.DevicesDir+"/")
	node, name, _ := strings.Cut(below, "/")
	disk, random := kind == unix.S_IFBLK || far && f.stat.Size > 0, path.Base(f.link) == "hwrng"
	if far && (kind == unix.S_IFDIR || f.stat.Rdev == unix.Mkdev(5, 0)) {
		return false, nil
	} else if !far {
		name, is = strings.CutPrefix(strings.Replace(f.link, ctxnode.LocalDir, "/dev", 1), "/dev/")
		if !is || !disk && (kind != unix.S_IFCHR || !random && !s.isLine(f)) {
			return false, nil
		}
		self, err := os.ReadFile(api.DevicesMark)
		if err != nil {
			return false, nil //nolint:nilerr // it is asked whether
		}
		node = "node" + string(self)
	}
	_, notTerminal := unix.IoctlGetTermios(f.own, unix.TCGETS)
	switch {
	case s.InJob() && !far:
		err = errors.New("the device belongs to this node")
	case notTerminal != nil && !disk && !random:
		err = errors.New("the device keeps state for each open file, so it cannot be reopened")
	case strings.HasSuffix(name, " (deleted)") || sys.Events(f.own, 0)&(unix.POLLERR|unix.POLLHUP) != 0:
		err = errors.New("the device no longer exists")
	case disk:
		err = s.leaveDisk(f, far)
	}
	f.Kind, f.Path = kindOfNode, []byte(path.Join("/cluster", node, "dev", name))
	return true, err
}

// isLine reports whether a file is a terminal that has nothing to do with the session or the standard streams.
func (s *Snapshot) isLine(f *openFile) bool {
	device, err := unix.IoctlGetUint32(f.own, unix.TIOCGDEV)
	own, _ := proc.RelativesOf(int32(s.p.PID)) // it stands still
	return err == nil && f.fd > 2 && uint64(device) == f.stat.Rdev && int32(device) != own.Terminal &&
		(s.streams == nil || device != s.streams.Terminal) && !slices.ContainsFunc(s.Files, func(other *File) bool {
		return other.Kind == KindTerminal && other.Values[0] == uint64(device)
	})
}

// leaveDisk writes what is cached of a disk, if the process can have it elsewhere as it has it here.
func (s *Snapshot) leaveDisk(f *openFile, far bool) error {
	if pid := s.others.sharer(f); pid != 0 {
		return fmt.Errorf("the file offset is shared with process %d", pid)
	}
	// The kernel does not tell who has opened one with O_EXCL. That of nbd is asked here, so that it is not taken from
	// its own node.
	name := ownLink(f.own)
	if far && f.stat.Mode&unix.S_IFMT == unix.S_IFBLK {
		known, _ := os.Readlink(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(f.stat.Rdev), unix.Minor(f.stat.Rdev)))
		name = "/dev/" + path.Base(known)
	}
	fd, err := unix.Open(name, unix.O_RDONLY|unix.O_EXCL|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.EBUSY) {
		return errors.New("the disk is in exclusive use, which a migration would interrupt")
	} else if err != nil {
		return err
	}
	return errors.Join(unix.Close(fd), unix.Fdatasync(f.own))
}

// finishOfNode has the process open it, with its own rights, and without waiting for a carrier.
func finishOfNode(r *Restorer, f *File, _ *inject.Batch) error {
	fd, err := r.p.Main().Call("open "+string(f.Path), unix.SYS_OPENAT, unix.AT_FDCWD, string(f.Path),
		f.Flags|unix.O_NOCTTY|unix.O_NONBLOCK)
	if err == nil {
		_, err = r.p.Main().Call("fcntl", unix.SYS_FCNTL, fd, unix.F_SETFL, f.Flags)
	}
	if err != nil {
		return err
	}
	return r.settle(f, fd)
}
