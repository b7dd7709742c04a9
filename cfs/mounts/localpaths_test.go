package mounts

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// inOwnNamespace calls f on a thread with a private mount namespace.
func inOwnNamespace(t *testing.T, f func() error) {
	t.Helper()
	testkit.NeedRoot(t, "mounts")
	testkit.Must(t, sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		return f()
	}))
}

// Node-local paths get the permissions of the shared ones, and all other paths stay shared.
func TestMountLocalPaths(t *testing.T) {
	root := testkit.Dir(t)
	testkit.WriteFile(t, filepath.Join(root, "etc/machine-id"), "of the server\n", 0o444)
	testkit.WriteFile(t, filepath.Join(root, "etc/motd"), "hello\n", 0o644)
	testkit.WriteFile(t, filepath.Join(root, "tmp/theirs"), "", 0o644)
	testkit.WriteFile(t, filepath.Join(root, "var/log/nginx/access.log"), "their logins", 0o664)
	testkit.Must(t, os.Chmod(filepath.Join(root, "var/log/nginx"), 0o750)) // whatever the umask
	testkit.Must(t, os.MkdirAll(filepath.Join(root, "data/tmp"), 0o755))
	testkit.Must(t, os.Symlink("/data/tmp", filepath.Join(root, "var/tmp"))) // an administrator has moved it
	testkit.Must(t, os.Chmod(filepath.Join(root, "data/tmp"), 0o1777))
	// The root of an external server has no ssi installed.
	testkit.Must(t, os.MkdirAll(filepath.Join(root, "sbin"), 0o755))
	own := testkit.Dir(t)
	testkit.WriteFile(t, filepath.Join(own, "sbin/ssi"), "program", 0o755)
	testkit.WriteFile(t, filepath.Join(own, "etc/ssi/ssi.toml"), "settings", 0o644)
	ids := map[string]bool{}
	for _, again := range []bool{false, true} {
		inOwnNamespace(t, func() error {
			if err := MountLocalPaths(root, 2, own); err != nil {
				return err
			}
			for path, want := range map[string]string{"sbin/ssi": "program", "etc/ssi/ssi.toml": "settings"} {
				if b, err := os.ReadFile(filepath.Join(root, path)); err != nil || string(b) != want {
					t.Errorf("%s: %q, %v", path, b, err)
				}
			}
			id, err := os.ReadFile(filepath.Join(root, "etc/machine-id"))
			if err != nil || len(id) != 33 {
				t.Errorf("machine-id: %q, %v", id, err)
			}
			ids[string(id)] = true
			if b, err := os.ReadFile(filepath.Join(root, "etc/motd")); err != nil || string(b) != "hello\n" {
				t.Errorf("/etc/motd: %q, %v", b, err)
			}
			logs := filepath.Join(root, "var/log/nginx")
			if info, err := os.Stat(logs); err != nil || info.Mode().Perm() != 0o750 {
				t.Errorf("%s: %v, %v", logs, info, err)
			}
			if left, err := os.ReadDir(logs); err != nil || len(left) > 0 {
				t.Errorf("%s has %v, %v", logs, left, err)
			}
			if _, err := os.Stat(filepath.Join(root, "tmp/theirs")); err == nil {
				t.Error("/tmp is shared")
			}
			kept := filepath.Join(root, "data/tmp/kept")
			if _, err := os.Stat(kept); again != (err == nil) {
				t.Errorf("/var/tmp at the next start: %v", err)
			}
			return os.WriteFile(kept, nil, 0o600)
		})
	}
	if len(ids) != 1 {
		t.Errorf("the machine-id changes: %v", ids)
	}
	if b, err := os.ReadFile(filepath.Join(root, "var/log/nginx/access.log")); err != nil || string(b) != "their logins" {
		t.Errorf("the server has %q, %v", b, err)
	}
	if _, err := os.Stat(filepath.Join(root, NodesDir, "2/var/tmp/kept")); err != nil {
		t.Error(err)
	}
}

// Paths in local_files are node-local too, and all nodes can see the server's versions.
func TestLocalFiles(t *testing.T) {
	root, own := testkit.Dir(t), testkit.Dir(t)
	for _, name := range []string{"etc/fan control", "etc/resolv.conf", "var/log/syslog"} {
		testkit.WriteFile(t, filepath.Join(root, name), "first", 0o644)
	}
	testkit.WriteFile(t, filepath.Join(own, "etc/resolv.conf"), "by DHCP", 0o644)
	more := []string{"/etc/fan control", "/var/cache/later/", "/nowhere"}
	has := func(name, want string) {
		if b, err := os.ReadFile(filepath.Join(root, name)); string(b) != want {
			t.Errorf("%s has %q (%v), want %q", name, b, err, want)
		}
	}
	written := []string{"/etc/fan control", "/var/cache/later/file", "/var/lib/docker/file"}
	inOwnNamespace(t, func() error {
		err := errors.Join(BindServerPaths(root, 1, more), MountLocalPaths(root, 2, own, more...))
		has("etc/fan control", "first")
		has("etc/resolv.conf", "by DHCP")
		for _, name := range written {
			err = errors.Join(err, os.WriteFile(root+name, []byte("second"), 0o644))
		}
		has(NodesDir+"/1/etc/fan control", "first")
		has(NodesDir+"/1/var/log/syslog", "first")
		return err
	})
	has("etc/fan control", "first")
	for _, name := range written {
		has(NodesDir+"/2"+name, "second")
	}
}

// A full disk is reported, and leaves no partial file for the next boot.
func TestFullRoot(t *testing.T) {
	root := testkit.Dir(t)
	inOwnNamespace(t, func() error {
		if err := errors.Join(unix.Mount("", root, "tmpfs", 0, "size=4k"), CheckWritable(root), os.Mkdir(root+"/etc", 0o755),
			os.WriteFile(root+machineID, []byte("of the server"), 0o444)); err != nil {
			return err
		}
		if err := CheckWritable(root); err == nil || !strings.Contains(err.Error(), "is full") {
			t.Errorf("full: %v", err)
		}
		if err := MountLocalPaths(root, 2, root); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("node-local paths on a full disk: %v", err)
		}
		if left, _ := os.ReadDir(root + NodesDir + "/2/etc"); len(left) > 0 {
			t.Errorf("left: %v", left)
		}
		err := unix.Mount("", root, "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
		if err := CheckWritable(root); err == nil || !strings.Contains(err.Error(), "is read-only") {
			t.Errorf("read-only: %v", err)
		}
		return err
	})
}

// The root's server finds its node-local files even without ssi.
func TestLinkOwnDir(t *testing.T) {
	root := t.TempDir()
	testkit.WriteFile(t, root+"/etc/motd", "hello", 0o644)
	testkit.Must(t, errors.Join(os.MkdirAll(root+OwnDir, 0o755), os.Mkdir(root+NodesDir+"/1", 0o755)))
	testkit.Must(t, errors.Join(makeLocal(root, "/etc/motd"), LinkOwnDir(root+NodesDir, 1), LinkOwnDir(root+NodesDir, 1)))
	if b, err := os.ReadFile(root + OwnDir + "/etc/motd"); string(b) != "hello" {
		t.Errorf("%q, %v", b, err)
	}
}

func TestUsable(t *testing.T) {
	root := t.TempDir()
	fails := func(says string) {
		t.Helper()
		if err := CheckUsable(root); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%v, want … %s …", err, says)
		}
	}
	fails("no /bin/sh; it must contain a Linux distribution")
	shell := testkit.WriteFile(t, filepath.Join(root, "usr/bin/sh"), "#!/bin/busybox", 0o755)
	testkit.Must(t, os.Symlink("usr/bin", filepath.Join(root, "bin")))
	fails("/bin/sh is not an ELF executable")
	self, err := os.ReadFile("/proc/self/exe")
	testkit.Must(t, err)
	testkit.WriteFile(t, shell, self, 0o755)
	testkit.Must(t, CheckUsable(root))
	self[18] = 0x15 // EM_PPC64 in e_machine, see elf(5)
	self[19] = 0
	testkit.WriteFile(t, shell, self, 0o755)
	fails("programs are for EM_PPC64")
	// The caller tries another version of NFS after EIO, so it needs the cause of a failed read.
	testkit.Must(t, errors.Join(os.Remove(shell), os.Mkdir(shell, 0o755)))
	if err := CheckUsable(root); !errors.Is(err, unix.EISDIR) {
		t.Errorf("an unreadable shell: %v", err)
	}
}
