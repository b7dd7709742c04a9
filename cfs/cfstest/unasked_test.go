package cfstest_test

import (
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The tests of this file are about what the kernel checks by the attributes that it has, without asking for them.

// Who has lost a file by a chown on another node has no rights of an owner.
func TestFormerOwner(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Local: *localFlag})
	testkit.Must(t, unix.Chmod(c.Dir(1), 0o777|unix.S_ISVTX))
	acl, _ := hex.DecodeString("02000000" + "01000700ffffffff" + "04000700ffffffff" + "20000700ffffffff")
	for name, op := range map[string]func(path string) error{
		"chmod":  func(path string) error { return unix.Chmod(path, 0o4777) },
		"chgrp":  func(path string) error { return unix.Chown(path, -1, 1001) },
		"chown":  func(path string) error { return unix.Chown(path, 1001, -1) },
		"utimes": func(path string) error { return unix.Utimes(path, []unix.Timeval{{Sec: 1}, {Sec: 1}}) },
		"ACL":    func(path string) error { return unix.Setxattr(path, accessACL, acl, 0) },
		"unlink": unix.Unlink,
		"rename": func(path string) error { return unix.Rename(path, path+".new") },
	} {
		path := testkit.WriteFile(t, c.Dir(1)+"/"+name, "x", 0o644)
		testkit.Must(t, errors.Join(unix.Chown(path, 1001, 0), isAs(path, 1, false), unix.Chown(c.Dir(2)+"/"+name, 0, 0)))
		err := sys.As(sys.Credentials{UID: 1001, GID: 1001}, func() error { return op(path) })
		if !errors.Is(err, unix.EPERM) {
			t.Errorf("%s by the former owner: %v, want EPERM", name, err)
		}
	}
}

// A file can get another name as long as it has one, on whichever node its names came and went.
func TestLinkCounts(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Local: *localFlag})
	one, two := c.Dir(1), c.Dir(2)
	f := keptOpen(t, one+"/a", "x", 0)
	testkit.Must(t, unix.Chmod(one+"/a", 0o4644)) // for others the kernel asks, if fs.protected_hardlinks is set
	testkit.Must(t, errors.Join(os.Link(one+"/a", one+"/b"), os.Remove(one+"/b"), isAs(one+"/a", 1, false)))
	testkit.Must(t, errors.Join(os.Link(two+"/a", two+"/b"), os.Remove(one+"/a")))
	link := func(to string) error {
		return unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", f.Fd()), unix.AT_FDCWD, to, unix.AT_SYMLINK_FOLLOW)
	}
	if err := link(one + "/c"); err != nil {
		t.Errorf("link of a file with a name: %v", err)
	}
	testkit.Must(t, errors.Join(isAs(one+"/b", 1, false), os.Remove(two+"/b"), os.RemoveAll(two+"/c")))
	if err := link(one + "/d"); !errors.Is(err, unix.ENOENT) {
		t.Errorf("link of a file without a name: %v, want ENOENT", err)
	}
}

// chown(2) of nothing takes set-user-ID away, which only the owner may.
func TestStrangerKeepsSetID(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Local: *localFlag})
	path := testkit.WriteFile(t, c.Dir(1)+"/program", "x", 0o755)
	testkit.Must(t, unix.Chmod(path, 0o4755))
	err := sys.As(sys.Credentials{UID: 1001, GID: 1001}, func() error { return unix.Chown(path, -1, -1) })
	var st unix.Stat_t
	if testkit.Must(t, unix.Stat(c.Dir(2)+"/program", &st)); st.Mode&0o7777 != 0o4755 {
		t.Errorf("the mode is %o after the chown of another user (%v)", st.Mode, err)
	}
}

// A file that has lost set-user-ID on another node can be linked to, although nobody asks for its attributes.
func TestLinkAfterSetID(t *testing.T) {
	if text, _ := os.ReadFile("/proc/sys/fs/protected_hardlinks"); string(text) != "1\n" {
		t.Skip("skipped: fs.protected_hardlinks is not set")
	}
	c := cfstest.Start(t, cfstest.Options{Local: *localFlag})
	path := testkit.WriteFile(t, c.Dir(1)+"/f", "x", 0o644)
	testkit.Must(t, errors.Join(unix.Chmod(c.Dir(1), 0o777), unix.Chmod(path, 0o4666), isAs(path, 1, false),
		unix.Chmod(c.Dir(2)+"/f", 0o666)))
	testkit.Eventually(t, "a user may link to it", func() bool {
		return sys.As(sys.Credentials{UID: 1001, GID: 1001}, func() error { return unix.Link(path, path+"2") }) == nil
	})
}

// Only its owner sets attributes of a directory that another node has made sticky, and all do once that is undone.
func TestStickyDirectoryKeepsXattrs(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{FS: "ext4", Local: *localFlag})
	one, two := c.Dir(1)+"/d", c.Dir(2)+"/d"
	set := func() error {
		return sys.As(sys.Credentials{UID: 1001, GID: 1001}, func() error { return unix.Setxattr(one, "user.a", nil, 0) })
	}
	testkit.Must(t, errors.Join(os.Mkdir(one, 0), unix.Chmod(one, 0o777), set(), unix.Chmod(two, 0o1777)))
	if err := set(); !errors.Is(err, unix.EPERM) {
		t.Errorf("setxattr by another user: %v, want EPERM", err)
	}
	testkit.Must(t, errors.Join(errorOf(os.Stat(one)), unix.Chmod(two, 0o777)))
	testkit.Eventually(t, "another user may again", func() bool { return set() == nil })
}

// An open file shows the loss of its last name at once, although the kernel has cached its attributes.
func TestLastLinkOfOpenFile(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Local: *localFlag})
	one, two := c.Dir(1), c.Dir(2)
	for name, remove := range map[string]func(name string) error{
		"unlink": func(name string) error { return unix.Unlink(one + name) },
		"rename": func(name string) error { return unix.Rename(testkit.WriteFile(t, one+"/new", "", 0o644), one+name) },
		"moved": func(name string) error { // node 1 has cached another file for the name
			keptOpen(t, one+"/other", "x", 0)
			return errors.Join(unix.Rename(two+name, two+"/other"), unix.Unlink(one+"/other"))
		},
	} {
		f := keptOpen(t, one+"/"+name, "x", 0)
		links := func() uint32 {
			var st unix.Statx_t
			testkit.Must(t, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_NLINK, &st))
			return st.Nlink
		}
		before := links()
		testkit.Must(t, remove("/"+name))
		if after := links(); before != 1 || after != 0 {
			t.Errorf("%s: %d links before and %d after, want 1 and 0", name, before, after)
		}
	}
}
