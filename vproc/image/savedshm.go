package image

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/sys"
)

// A checkpoint has a named file of /dev/shm like any other, without its content. A restart finds it by its path on any
// node, and maps it as after a migration (shared.go).

// tagAttribute is the extended attribute that has Inode.Tag. The inode number does not identify the file: it changes
// with the home node, and is reused after a reboot. Only root can set the attribute, and it moves with the file.
const tagAttribute = "trusted.ssi-checkpoint"

// onShm reports whether a device is that of the clusterwide /dev/shm.
func (s *Snapshot) onShm(device uint64) bool { return s.ownLocks[device] && !s.cfs[device] }

// takeShmArea is takeShared for a checkpoint.
func (s *Snapshot) takeShmArea(a area) error {
	link, err := s.shmFileOf(a)
	if link == "" {
		return err
	} else if a.Inode, err = s.takeInode(link, a.has("sh")); err != nil {
		return err
	}
	in := s.Inodes[a.Inode-1]
	if in.Mapped = true; in.hasAliasPath() {
		in.Path = []byte(path.Join(shmDir, path.Base(a.name))) // findName corrects this guess
	}
	switch served := a.has("um") || a.has("uw"); {
	case in.Unlinked && served:
		return errors.New("the file is unlinked, and shared between nodes")
	case in.Unlinked && a.has("ms"):
		return cmp.Or(s.checkUnshared(a.Inode, a.inode()), sharedWith(s.others.mapper(a.file)))
	}
	a.Flags = slices.DeleteFunc(slices.Clone(a.Flags), func(flag string) bool { return flag == "um" || flag == "uw" })
	return nil
}

// shmFileOf returns a link to the file of /dev/shm that an area maps, or "". If iod has made the mapping, that is of a
// memfd or of the tmpfs, so the file is opened by its alias.
func (s *Snapshot) shmFileOf(a area) (string, error) {
	if !a.mayBeShared() || !slices.ContainsFunc(slices.Collect(maps.Keys(s.ownLocks)), s.onShm) {
		return "", nil
	} else if device, _ := cachedIdentity(unix.AT_FDCWD, s.mappedFile(a)); s.onShm(device) {
		return s.mappedFile(a), nil
	}
	var held api.HeldMemory
	err := askIOD(context.Background(), api.MethodHoldMapping, api.Mapping{PID: s.p.PID, Start: a.Start}, &held)
	if err != nil || held.Name == "" {
		return "", err
	}
	s.leases = append(s.leases, held)
	file, is := strings.CutPrefix(held.Name, api.ShmPrefix)
	if !is {
		return "", nil
	}
	root, err := unix.Open(s.path("root"), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer func() { _ = unix.Close(root) }()
	fd, err := lookIn(root, []byte(shmDir+api.ShmAliasPrefix+file))
	if err != nil {
		return "", fmt.Errorf("find the mapped file: %w", err)
	}
	s.held = append(s.held, fd)
	return ownLink(fd), nil
}

// prepareShm is the part of PrepareRestart for a file of /dev/shm.
func (s *Snapshot) prepareShm(n uint32) {
	in := s.Inodes[n-1]
	// The link for a watch is a path, which a user may have changed since.
	if fd, err := unix.Open(s.links[n-1], unix.O_PATH|unix.O_CLOEXEC, 0); err == nil {
		if device, number := cachedIdentity(fd, ""); device == in.Device && number == in.Number && !in.isShmDir() {
			// A file that refuses the attribute, such as an immutable one, is known only by its number.
			_ = unix.Setxattr(ownLink(fd), tagAttribute, []byte(rand.Text()), unix.XATTR_CREATE)
			in.Tag = tagOf(fd)
		}
		_ = unix.Close(fd)
	}
	if in.hasAliasPath() { // a migration has opened it so; findName looks for a name
		in.Path = append(in.Path, removedSuffix...)
	}
	isCode := slices.ContainsFunc(s.Areas, func(a *Area) bool { return a.Inode == n && a.has("ex") && !a.has("ms") })
	for _, a := range s.Areas {
		// A shared mapping for reading may appear as a private one without pages of its own.
		inArea := func(r sys.PageRegion) bool { return r.Start < a.End && r.End > a.Start }
		if a.Inode == n && (a.has("ms") || !isCode && !slices.ContainsFunc(s.pages, inArea)) {
			a.Flags, in.Written = append(slices.Clone(a.Flags), "um"), true // by others, at least
		}
	}
}

func (in *Inode) hasAliasPath() bool {
	return bytes.HasPrefix(in.Path, []byte(shmDir+api.ShmAliasPrefix))
}

func (in *Inode) isShmDir() bool { return string(in.Path)+"/" == shmDir }

// tagOf returns the Inode.Tag of a file, or nil.
func tagOf(fd int) []byte {
	tag := make([]byte, 64)
	n, err := unix.Getxattr(ownLink(fd), tagAttribute, tag)
	if err != nil {
		return nil
	}
	return tag[:n]
}

// joinShmFiles follows checkAccess in a restart. It gives the areas that must be coherent an Inode for iod's object.
func (r *Restorer) joinShmFiles() error {
	if r.move != nil || r.repeats {
		return nil
	}
	objects := map[uint32]uint32{} // by file; 0 if it has none
	for _, a := range r.Areas {
		if a.Inode == 0 || !a.has("um") && !a.has("ms") || a.Lock != nil {
			continue
		}
		n, known := objects[a.Inode]
		if in := r.Inodes[a.Inode-1]; !known && !in.Unlinked && bytes.HasPrefix(in.Path, []byte(shmDir)) {
			var err error
			if n, err = r.joinShmFile(in, r.found[a.Inode-1]); err != nil {
				return fmt.Errorf("%s: %w", in.Path, err)
			}
		}
		if objects[a.Inode] = n; n != 0 {
			a.mapObject(n)
		}
	}
	return nil
}

// joinShmFile adds the Inode for the object of a file, and returns its number; or 0 if no other node can map it.
func (r *Restorer) joinShmFile(in *Inode, file int) (n uint32, err error) {
	const tries = 3 // the home node gives up an object that nobody has joined
	for range tries {
		var held api.HeldMemory
		err = askIODAbout(r.ctx, ownLink(file), api.MethodShareShm, &held)
		outdated := errno.Is(err, errno.NotFound) && r.sameNode() // iod is of an earlier release
		if errors.Is(err, errNoRole) || outdated || err == nil && held.Name == "" {
			return 0, nil
		} else if err != nil {
			break
		}
		object := &Inode{Path: in.Path, Home: uint32(held.Home), Object: held.Name}
		var fd int
		if fd, err = r.holdShared(object); err == nil {
			r.Inodes, r.found = append(r.Inodes, object), append(r.found, fd)
			return uint32(len(r.Inodes)), nil
		}
	}
	return 0, err
}
