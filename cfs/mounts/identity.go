package mounts

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	securejoin "github.com/cyphar/filepath-securejoin"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/whole"
)

const (
	// maxIdentity limits the size of an identity file, in bytes.
	maxIdentity = 64 << 10
	// CreatedDirs has an empty directory for each that was created for identity files. `ssi uninstall` removes those.
	CreatedDirs = NodesDir + "/.created"
)

// identity is a file that names a machine to storage servers. Disks cannot fence nodes that have the same name.
//
// The path is a link into OwnDir, as after MakeLocal, and exists before its package is installed. Debian's packages
// then keep it. They could not purge a mount point.
type identity struct {
	path   string
	mode   fs.FileMode
	format string // of a new file, with a verb for a UUID
	inUse  string // a file of the machine that, if it exists, has the name with which ssi has logged in
}

func identities() []identity {
	return []identity{
		{"/etc/iscsi/initiatorname.iscsi", 0o600, "InitiatorName=iqn.1993-08.org.debian:01:%s\n", api.InitiatorFile},
		{"/etc/nvme/hostnqn", 0o644, "nqn.2014-08.org.nvmexpress:uuid:%s\n", ""},
		{"/etc/nvme/hostid", 0o644, "%s\n", ""},
	}
}

// IdentityPaths returns the paths of the iSCSI name and the NVMe host ID, which are links into OwnDir.
func IdentityPaths() (paths []string) {
	for _, f := range identities() {
		paths = append(paths, f.path)
	}
	return paths
}

// identitySetup gives a node its identity files.
type identitySetup struct {
	root    string // where the shared root is mounted
	node    id.Node
	machine string // the machine's own root, or "" if that is the shared root
}

// run omits the paths in extra, which the operator manages. A full or read-only root is no error, because repairs need
// the root.
func (s identitySetup) run(extra []string) error {
	for _, f := range identities() {
		if slices.ContainsFunc(extra, func(path string) bool {
			return path == f.path || filepath.Clean(path) == filepath.Dir(f.path)
		}) {
			continue
		}
		if err := s.setUp(f); err != nil && !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EROFS) {
			return fmt.Errorf("set up node-local path %s: %w", f.path, err)
		}
	}
	return nil
}

func (s identitySetup) setUp(f identity) error {
	dir := filepath.Join(s.root, filepath.Dir(f.path))
	path := filepath.Join(s.root, f.path)
	target, _ := os.Readlink(path)
	if _, err := os.Readlink(dir); err == nil || target != "" && target != OwnDir+f.path {
		return nil // the operator has made another arrangement
	}
	if _, missing := os.Lstat(dir); missing != nil {
		if err := errors.Join(os.MkdirAll(filepath.Join(s.root, CreatedDirs, filepath.Dir(f.path)), 0o755),
			os.MkdirAll(dir, 0o755)); err != nil {
			return err
		}
	}
	if target != "" {
		return s.create(f, s.node.String(), nil)
	}
	shared, _ := whole.Read(path, maxIdentity) // usually there is none
	nodes, err := nodeDirs(s.root)
	if err != nil {
		return err
	}
	kept := len(shared) == 0
	for _, node := range nodes[1:] { // the first is templateDir
		if err := s.create(f, node, shared); err != nil {
			return err
		}
		kept = kept || bytes.Equal(s.read(f, node), shared)
	}
	if !kept {
		err = whole.Write(path+".shared", f.mode, shared)
	}
	temporary := path + ".ssi-" + rand.Text()
	if err = cmp.Or(err, os.Symlink(OwnDir+f.path, temporary)); err == nil {
		err = os.Rename(temporary, path)
	}
	return errors.Join(err, os.RemoveAll(temporary))
}

func (s identitySetup) nodeDir(node string) string { return filepath.Join(s.root, NodesDir, node) }

// read returns a node's version of a file, or nil.
func (s identitySetup) read(f identity, node string) []byte {
	text, _ := whole.Read(s.nodeDir(node)+f.path, maxIdentity)
	return text
}

// create writes a node's version of a file, unless it has one and has not logged in under another name. shared is
// what all nodes had so far, if anything. A node keeps the name that it has used, because the storage servers' access
// lists have it.
func (s identitySetup) create(f identity, node string, shared []byte) error {
	self := node == s.node.String()
	_, err := os.Lstat(s.nodeDir(node) + machineID)
	booted := err == nil || self && s.machine == ""
	var text []byte
	if self && s.machine != "" && f.inUse != "" {
		text, _ = whole.Read(filepath.Join(s.machine, f.inUse), maxIdentity) // usually there is none
	}
	if has := s.read(f, node); len(has) > 0 && (len(text) == 0 || bytes.Equal(has, text)) &&
		(booted || !bytes.Equal(has, s.read(f, templateDir))) {
		return nil
	}
	if len(text) == 0 && booted {
		text = shared
	}
	if len(text) == 0 && self && s.machine != "" {
		own, _ := securejoin.SecureJoin(s.machine, f.path)
		text, _ = whole.Read(own, maxIdentity) // a diskless machine has none
	}
	if len(text) == 0 {
		text = fmt.Appendf(nil, f.format, newUUID())
	}
	if err := makeParents(s.root, s.nodeDir(node), filepath.Dir(f.path)); err != nil {
		return err
	}
	if err = whole.Write(s.nodeDir(node)+f.path, f.mode, text); err != nil {
		_ = unix.Rmdir(s.nodeDir(node) + filepath.Dir(f.path)) // unless it has other files
	}
	return err
}

// newUUID returns a random UUID (RFC 9562, 5.4).
func newUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
