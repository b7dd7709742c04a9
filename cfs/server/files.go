package server

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/sys"
)

const (
	maxOpen = 512
	// A handle is the type of its file, that of the kernel's handle, its bytes, and a signature: open_by_handle_at(2)
	// itself leads out of the export.
	handleHead, signatureLen = 2, 8
)

// files opens the inodes of an export by their handles, and keeps those open that were used last.
type files struct {
	mount, root int // the private mount, and its root
	rootHandle  rpc.Handle
	key         []byte
	macs        sync.Pool // of hash.Hash: to set one up costs more than to use it

	mu   sync.Mutex
	open map[rpc.Handle]*file
}

// file is an open inode. Only regular files and directories are really open; others have O_PATH.
type file struct {
	fd       int
	handle   rpc.Handle
	writable bool
	users    int  // with the table
	recent   bool // used since closeIdle
}

func openFiles(dir string) (*files, error) {
	mount, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("open_tree: %w", err)
	}
	// Reading changes nothing, or each reader would have to take the write token. Where the mount is locked it does.
	_ = unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOATIME,
		Attr_clr: unix.MOUNT_ATTR__ATIME, Propagation: unix.MS_PRIVATE})
	root, err := openDir(mount, ".")
	if err != nil {
		closeFD(mount)
		return nil, err
	}
	return &files{mount: mount, root: root, open: map[rpc.Handle]*file{}}, nil
}

func openDir(at int, name string) (int, error) {
	return unix.Openat(at, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
}

func (t *files) close() {
	t.closeIdle()
	t.closeIdle()
	closeFD(t.root)
	closeFD(t.mount)
}

func (t *files) signature(b []byte) []byte {
	mac, ok := t.macs.Get().(hash.Hash)
	if !ok {
		mac = hmac.New(sha256.New, t.key)
	}
	defer t.macs.Put(mac)
	mac.Reset()
	mac.Write(b)
	return mac.Sum(nil)[:signatureLen]
}

// signed reports whether a server of this export has made h.
func (t *files) signed(h rpc.Handle) bool {
	body := len(h) - signatureLen
	return body > handleHead && hmac.Equal(t.signature([]byte(h[:body])), []byte(h[body:]))
}

// entry is what a name in a directory leads to; without a name, dir itself. It lacks the traits of xattrTraits.
func (t *files) entry(dir int, name string) (rpc.Entry, error) {
	attr, traits, err := stat(dir, name)
	if err != nil {
		return rpc.Entry{}, err
	}
	var kernel sys.FileHandle
	if err := kernel.Load(dir, name); err != nil {
		return rpc.Entry{}, err
	}
	h := append([]byte{byte(attr.Mode >> 12), byte(kernel.Type)}, kernel.Bytes()...)
	return rpc.Entry{Name: name, File: rpc.Handle(append(h, t.signature(h)...)), Attr: attr, Traits: traits}, nil
}

// get opens a file. It is given back by put.
func (t *files) get(h rpc.Handle, write bool) (*file, error) {
	write = write && rpc.Type(h) == unix.S_IFREG
	t.mu.Lock()
	if f := t.open[h]; f != nil && (f.writable || !write) {
		f.users, f.recent = f.users+1, true
		t.mu.Unlock()
		return f, nil
	}
	t.mu.Unlock()
	f, err := t.openHandle(h, write)
	if err == nil {
		t.add(f)
	}
	return f, err
}

// getNamed is get for writing, but faster. The name in dir must lead to h, which is a regular file or a directory.
func (t *files) getNamed(h rpc.Handle, dir int, name string) (*file, error) {
	f, flags := &file{handle: h, writable: rpc.Type(h) == unix.S_IFREG}, unix.O_RDONLY
	if f.writable {
		flags = unix.O_RDWR
	}
	var err error
	if f.fd, err = unix.Openat(dir, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err != nil {
		return nil, err
	}
	t.add(f)
	return f, nil
}

// add puts a new file into the table. It has one more user, who calls put.
func (t *files) add(f *file) {
	f.users, f.recent = 2, true
	t.mu.Lock()
	old := t.open[f.handle]
	if old == nil && len(t.open) >= maxOpen {
		for _, old = range t.open { // any
			break
		}
		delete(t.open, old.handle)
	}
	t.open[f.handle] = f
	t.mu.Unlock()
	t.put(old)
}

// openHandle opens a file that is not in the table.
func (t *files) openHandle(h rpc.Handle, write bool) (*file, error) {
	if !t.signed(h) {
		return nil, unix.ESTALE
	}
	flags := unix.O_PATH
	if write {
		flags = unix.O_RDWR
	} else if opens(h) {
		flags = unix.O_RDONLY
	}
	kernel := unix.NewFileHandle(int32(h[1]), []byte(h[handleHead:len(h)-signatureLen]))
	fd, err := unix.OpenByHandleAt(t.root, kernel, flags|unix.O_CLOEXEC)
	if write && err == unix.EPERM { // chattr +a; the client's kernel does not know
		fd, err = unix.OpenByHandleAt(t.root, kernel, flags|unix.O_APPEND|unix.O_CLOEXEC)
	}
	if err != nil {
		return nil, err
	}
	// ext4 takes a handle of generation 0, as mke2fs -d makes them, for whatever has its inode now
	// (ext4_nfs_get_inode in fs/ext4/super.c).
	if strings.HasSuffix(h[:len(h)-signatureLen], "\x00\x00\x00\x00") {
		if is, err := t.entry(fd, ""); err != nil || is.File != h {
			closeFD(fd)
			return nil, cmp.Or(err, error(unix.ESTALE))
		}
	}
	return &file{fd: fd, handle: h, writable: write}, nil
}

// opens reports whether a file can be opened without any effect.
func opens(h rpc.Handle) bool { return rpc.Type(h) == unix.S_IFREG || rpc.Type(h) == unix.S_IFDIR }

func (t *files) put(f *file) {
	if f == nil {
		return
	}
	t.mu.Lock()
	f.users--
	last := f.users == 0
	t.mu.Unlock()
	if last {
		closeFD(f.fd)
	}
}

// with calls do with an open file.
func (t *files) with(h rpc.Handle, write bool, do func(*file) error) error {
	f, err := t.get(h, write)
	if err != nil {
		return err
	}
	defer t.put(f)
	return do(f)
}

// forget closes a file, if it is open.
func (t *files) forget(h rpc.Handle) {
	t.mu.Lock()
	f := t.open[h]
	delete(t.open, h)
	t.mu.Unlock()
	t.put(f)
}

// closeIdle closes what was not used since the last call.
func (t *files) closeIdle() {
	var idle []rpc.Handle
	t.mu.Lock()
	for h, f := range t.open {
		if !f.recent {
			idle = append(idle, h)
		}
		f.recent = false
	}
	t.mu.Unlock()
	for _, h := range idle {
		t.forget(h)
	}
}

// path is for the calls that take no descriptor with O_PATH. It leads to a symbolic link itself.
func (f *file) path() string { return "/proc/self/fd/" + strconv.Itoa(f.fd) }

// listxattr is the names of the extended attributes, each ending in NUL.
func (f *file) listxattr() ([]byte, error) {
	return sized(func(b []byte) (int, error) {
		if opens(f.handle) {
			return unix.Flistxattr(f.fd, b)
		}
		return unix.Listxattr(f.path(), b)
	})
}

func (f *file) getxattr(name string) ([]byte, error) {
	return sized(func(b []byte) (int, error) { return unix.Getxattr(f.path(), name, b) })
}

func (f *file) readlink() ([]byte, error) {
	b := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(f.fd, "", b)
	return b[:max(n, 0)], err
}

// sized calls get for the size, and then for the bytes.
func sized(get func([]byte) (int, error)) ([]byte, error) {
	n, err := get(nil)
	if err != nil || n == 0 {
		return nil, err
	}
	b := make([]byte, n)
	n, err = get(b)
	return b[:max(n, 0)], err
}

// xattrTraits tells those that a file has by the names of its extended attributes.
func xattrTraits(xattrs []byte) (t rpc.Traits) {
	if len(xattrs) > 0 {
		t |= rpc.HasXattrs
	}
	if strings.Contains(string(xattrs), defaultACL+"\x00") {
		t |= rpc.Unusual
	}
	return t
}

const defaultACL = "system.posix_acl_default"

func digest(text string) uint64 {
	sum := sha256.Sum256([]byte(text))
	return binary.BigEndian.Uint64(sum[:])
}
