package image

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// A thread can have its own descriptor table or working directory; see unshare(2). It is restored with those of the
// main thread, and then gets copies of them.

// hasOwn reports whether a thread does not share something with the main thread.
func (s *Snapshot) hasOwn(tid int, kind tableKind) bool {
	return tid != s.p.Task() && kind.compare(s.p.Task(), tid) != 0
}

func (s *Snapshot) hasThreadTables() bool {
	return slices.ContainsFunc(s.p.Threads, func(t *inject.Thread) bool {
		return s.hasOwn(t.TID, sys.KcmpFiles) || s.hasOwn(t.TID, sys.KcmpFS)
	})
}

// takeThreadTables follows takeThreads.
func (s *Snapshot) takeThreadTables() error {
	for _, t := range s.Threads {
		var err error
		if s.hasOwn(int(t.Tid), sys.KcmpFiles) {
			err = cmp.Or(s.checkOnlyUser(t, sys.KcmpFiles), s.takeThreadTable(t))
		}
		if err == nil && s.hasOwn(int(t.Tid), sys.KcmpFS) {
			err = cmp.Or(s.checkOnlyUser(t, sys.KcmpFS), s.takeThreadDirectory(t))
		}
		if err != nil {
			return fmt.Errorf("thread %d: %w", t.Tid, err)
		}
	}
	return nil
}

func (s *Snapshot) checkOnlyUser(t *Thread, kind tableKind) error {
	all := others{but: func(int) bool { return false }}
	tasks := all.pids()
	for _, other := range s.p.Threads {
		tasks = append(tasks, other.TID)
	}
	for _, other := range tasks {
		if other != int(t.Tid) && kind.compare(int(t.Tid), other) == 0 {
			return fmt.Errorf("it shares its %s with thread %d, but not with the main thread", kind, other)
		}
	}
	return nil
}

func (s *Snapshot) takeThreadTable(t *Thread) error {
	fds, err := proc.Numbers(pathOf(int(t.Tid), "fd"))
	table, failed := tableOf(int(t.Tid))
	defer table.close()
	if err = cmp.Or(err, failed); err != nil {
		return err
	}
	t.Table = &ThreadTable{Descriptors: map[int32]bool{}}
	for _, fd := range fds {
		switch f, err := table.lookAt(fd); {
		case err != nil:
			return err
		case !f.same(holder{s.p.Task(), fd}):
			return fmt.Errorf("it has its own descriptor table, and the main thread lacks its %s", f)
		case f.hasTableLock():
			return fmt.Errorf("it has its own descriptor table, and an F_SETLK lock on %s", f)
		default:
			maps.Copy(t.Table.Descriptors, f.Descriptors)
		}
	}
	return nil
}

func (s *Snapshot) takeThreadDirectory(t *Thread) error {
	same := func(name string) bool {
		device, inode := cachedIdentity(unix.AT_FDCWD, pathOf(int(t.Tid), name))
		mainDevice, mainInode := cachedIdentity(unix.AT_FDCWD, s.path(name))
		return inode != 0 && device == mainDevice && inode == mainInode
	}
	t.Directory = &ThreadDirectory{Umask: uint32(number(s.statuses[int(t.Tid)], "Umask", 8))}
	if !same("root") {
		return errors.New("it has its own root directory")
	} else if same("cwd") {
		return nil
	}
	name, err := os.Readlink(pathOf(int(t.Tid), "cwd"))
	root, _ := os.Readlink(s.path("root")) // then it is refused
	switch t.Directory.Path = []byte(name); {
	case err != nil:
		return err
	case strings.HasSuffix(name, removedSuffix), root != "/":
		return errors.New("it has its own working directory, which has been removed or is in a chroot")
	case !s.InJob(): // a return home must not fail after its commit
		return errors.New("it has its own working directory; migrate the process as a job")
	}
	return nil
}

func (t *Thread) hasOwnTables() bool { return t.Table != nil || t.Directory != nil }

// setThreadTables follows finishAsUser.
func (r *Restorer) setThreadTables() error {
	all := inject.Batches{}
	for i, t := range r.Threads {
		if t.Table != nil {
			t.Table.set(all.Of(r.thread(i)))
		}
		if t.Directory != nil {
			t.Directory.set(all.Of(r.thread(i)))
		}
	}
	return r.p.RunAll(all)
}

func (t *ThreadTable) set(b *inject.Batch) {
	b.Call("copy the descriptor table", unix.SYS_UNSHARE, unix.CLONE_FILES)
	next := int32(0)
	for _, fd := range slices.Sorted(maps.Keys(t.Descriptors)) {
		if fd > next {
			b.Call("close", unix.SYS_CLOSE_RANGE, next, fd-1, 0)
		}
		flags := 0
		if next = fd + 1; t.Descriptors[fd] {
			flags = unix.FD_CLOEXEC
		}
		b.Call("fcntl", unix.SYS_FCNTL, fd, unix.F_SETFD, flags)
	}
	b.Call("close", unix.SYS_CLOSE_RANGE, next, ^uint32(0), 0)
}

func (d *ThreadDirectory) set(b *inject.Batch) {
	b.Call("copy the working directory", unix.SYS_UNSHARE, unix.CLONE_FS)
	b.Call("umask", unix.SYS_UMASK, d.Umask)
	if len(d.Path) > 0 {
		b.Call(fmt.Sprintf("enter its working directory %s", d.Path), unix.SYS_CHDIR, string(d.Path))
	}
}
