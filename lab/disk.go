package lab

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
)

// Directories of a node.
const (
	linkDir    = "/usr/lib/ssi/bin" // links to the commands
	configDir  = "/etc/ssi"
	stateDir   = "/var/lib/ssi"
	joinPath   = "/etc/ssi/join"
	tokensPath = "/etc/ssi/lab-tokens" // what `ssi cluster init` leaves for the lab
	socketPath = "/run/ssi/ssi.sock"
	nodePath   = linkDir + ":/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
)

// layDisk makes the node's disk and mounts its root file system, once in the life
// of a lab: they stay while the node is off.
func (m *machine) layDisk() error {
	disk, root := filepath.Join(m.dir(), "disk"), filepath.Join(m.dir(), "root")
	for _, dir := range []string{disk, root} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("lab: %w", err)
		}
	}
	if err := mountFS("tmpfs", disk, unix.MS_NOSUID,
		"mode=755,size="+strconv.FormatInt(m.s.opts.Disk, 10)); err != nil {
		return err
	}
	if m.s.opts.oneRoot() {
		if err := m.joinRoot(disk, root); err != nil {
			return err
		}
		return m.writeFiles()
	}
	if err := layer(disk, "root", m.s.host.base, root, m.rootOptions()...); err != nil {
		return err
	}
	for i, dir := range m.s.opts.Share {
		at := m.pathIn(dir)
		if err := os.MkdirAll(at, 0o755); err != nil {
			return fmt.Errorf("lab: share %s: %w", dir, err)
		}
		name := strconv.Itoa(i)
		if err := layer(disk, "share"+name, filepath.Join(shareDir, name), at); err != nil {
			return err
		}
	}
	ssi := m.pathIn(m.s.host.ssi)
	if err := os.WriteFile(ssi, nil, 0o755); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	if err := bind(formerPath, ssi); err != nil {
		return err
	}
	return m.writeFiles()
}

// layer mounts at the path at the directory lower with a writable layer of its
// own on the disk.
func layer(disk, name, lower, at string, more ...string) error {
	upper, work := filepath.Join(disk, name, "upper"), filepath.Join(disk, name, "work")
	if err := os.MkdirAll(work, 0o755); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	if err := likeHost(lower, upper); err != nil {
		return err
	}
	if name == "root" {
		if err := hide(lower, upper); err != nil {
			return err
		}
	}
	return mountFS("overlay", at, 0, strings.Join(append([]string{"redirect_dir=on", "index=off", "metacopy=off",
		"lowerdir=" + lower, "upperdir=" + upper, "workdir=" + work}, more...), ","))
}

// hide covers the host's own state with empty directories.
func hide(lower, upper string) error {
	for _, d := range []struct {
		path string
		mode os.FileMode
	}{
		{"/tmp", 0o777 | os.ModeSticky}, {"/run", 0o755}, {configDir, 0o755}, {stateDir, 0o700},
	} {
		parent := upper
		for _, name := range splitPath(filepath.Dir(d.path)) {
			parent = filepath.Join(parent, name)
			rel, err := filepath.Rel(upper, parent)
			if err != nil {
				return err
			}
			if err := likeHost(filepath.Join(lower, rel), parent); err != nil {
				return err
			}
		}
		dir := filepath.Join(upper, d.path)
		if err := os.Mkdir(dir, 0o755); err != nil {
			return fmt.Errorf("lab: %w", err)
		}
		if err := os.Chmod(dir, d.mode); err != nil {
			return fmt.Errorf("lab: %w", err)
		}
		// "Whiteouts and opaque directories" in the kernel's overlayfs document.
		if err := unix.Setxattr(dir, "trusted.overlay.opaque", []byte("y"), 0); err != nil {
			return fmt.Errorf("lab: hide %s: %w", d.path, err)
		}
	}
	return nil
}

func splitPath(p string) []string {
	if p == "/" {
		return nil
	}
	dir, name := filepath.Split(p)
	return append(splitPath(filepath.Clean(dir)), name)
}

// likeHost makes the directory at with the owner and mode of the host's, which
// it takes the place of.
func likeHost(host, at string) error {
	if err := os.Mkdir(at, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("lab: %w", err)
	}
	var st unix.Stat_t
	if err := unix.Stat(host, &st); err != nil {
		if errors.Is(err, unix.ENOENT) {
			return nil
		}
		return fmt.Errorf("lab: %s: %w", host, err)
	}
	if err := os.Chown(at, int(st.Uid), int(st.Gid)); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	if err := unix.Chmod(at, st.Mode&0o7777); err != nil {
		return fmt.Errorf("lab: %s: %w", at, err)
	}
	return nil
}

// writeFiles writes what a node finds on its disk at first boot.
func (m *machine) writeFiles() error {
	text := fmt.Sprintf("# Written by ssi lab.\nprofile = %q\nname = %q\naddr = %q\n", m.s.opts.Profile, Host(m.n),
		Addr(m.n)+":"+icsPort)
	switch {
	case m.s.opts.oneRoot():
		text += fmt.Sprintf("root = %q\n", config.RootShared)
	case m.s.opts.CFS && m.n == 1:
		text += fmt.Sprintf("root = %q\n", config.RootCFS)
		if err := writeNew(m.pathIn("/etc/fstab"), "", 0o644); err != nil { // nodes would mount what the host does
			return err
		}
		if m.s.opts.LocalTmp { // the root looks as if it had been shared before
			if err := os.MkdirAll(m.pathIn(api.NodesDir), 0o755); err != nil {
				return fmt.Errorf("lab: %w", err)
			}
		}
	case m.s.opts.CFS:
		text += fmt.Sprintf("root = %q\n", config.RootTaken)
	}
	if m.s.opts.Services {
		text += "\n[machine]\nservices = true\n"
	}
	if !m.s.opts.oneRoot() { // see joinRoot
		if err := writeNew(m.pathIn("/etc/hostname"), Host(m.n)+"\n", 0o644); err != nil {
			return err
		}
	}
	for _, f := range []struct {
		path, text string
	}{
		{configDir + "/ssi.toml", text},
		{"/etc/profile.d/ssi-lab.sh", "PATH=" + linkDir + ":$PATH\n"},
	} {
		if err := writeNew(m.pathIn(f.path), f.text, 0o644); err != nil {
			return err
		}
	}
	return m.skipHostUnits()
}

// writeNew writes a file that replaces what the host has there, also a link.
func writeNew(path, text string, mode os.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("lab: %w", err)
	}
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	return nil
}

// hostsFile is /etc/hosts. With CFS it has all nodes that may come, for nobody may write beneath the server.
func (s *supervisor) hostsFile() string {
	last := s.count()
	if s.opts.CFS {
		last = MaxNodes
	}
	var b bytes.Buffer
	b.WriteString("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n")
	for n := range id.Node(last) {
		fmt.Fprintf(&b, "%s\t%s\n", Addr(n+1), Host(n+1))
	}
	return b.String()
}

// writeHosts writes /etc/hosts of all nodes whose disk is there; the disk of a
// new node gets it when it is laid.
func (s *supervisor) writeHosts() error {
	text := s.hostsFile()
	for _, m := range s.all() {
		m.op.Lock()
		err := error(nil)
		if m.laid && !s.opts.CFS {
			err = writeNew(m.pathIn("/etc/hosts"), text, 0o644)
		}
		m.op.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}
