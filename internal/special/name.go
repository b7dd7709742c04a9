package special

import (
	"encoding/hex"
	"fmt"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Prefix begins the names in the root of a CFS that lead to a socket or a fifo. No file has one.
const Prefix = ".cfs:ipc:"

// MaxDepth is more than the directories in the name of a socket.
const MaxDepth = 63

// File names a socket or a fifo on all nodes: the place of its file system for the roles, and a name in that.
type File string

// FileOf is the file of a handle.
func FileOf(root, handle string) File {
	return File(root + "/" + Prefix + hex.EncodeToString([]byte(handle)))
}

// Here is the depth of a name that has none.
const Here = -1

// Parse takes a name with the Prefix apart. At Here it is the file, which this kernel must have; a socket must be
// bound here. At a depth of 0 it is a socket of any node. Else it is a directory in which every name is one of the
// next lower depth, and at 1 is absent until bind(2) makes it the socket.
func Parse(name string) (handle string, depth int, ok bool) {
	text, number, deep := strings.Cut(strings.TrimPrefix(name, Prefix), ":")
	b, err := hex.DecodeString(text)
	if !deep || err != nil {
		return string(b), Here, err == nil
	}
	depth, err = strconv.Atoi(number)
	return string(b), depth, err == nil && depth >= 0 && depth <= MaxDepth
}

// Locate opens a file as O_PATH. ENOENT says that this node has nothing to do with it.
func (f File) Locate() (int, error) { return unix.Open(string(f), unix.O_PATH|unix.O_CLOEXEC, 0) }

// Fetch is Locate for a socket of any node. While it is open, Bind finds the file.
func (f File) Fetch() (int, error) { return (f + ":0").Locate() }

// Open opens a fifo in an access mode, without waiting and without a word to the role iod.
func (f File) Open(mode int) (int, error) { return unix.Open(string(f), mode|unseen|unix.O_CLOEXEC, 0) }

// OpenCall returns the system call that Open makes.
func (f File) OpenCall(mode int) sys.Call {
	dir := unix.AT_FDCWD
	return sys.Call{Nr: unix.SYS_OPENAT, Args: [6]uint64{uint64(dir), 0, uint64(mode | unseen | unix.O_CLOEXEC)},
		Mem: []sys.Memory{{Arg: 1, Data: append([]byte(f), 0)}}}
}

// unseen are flags of open(2) that no program has a reason to give together for a fifo.
const unseen = unix.O_NONBLOCK | unix.O_NOATIME | unix.O_DSYNC | unix.O_NOCTTY

// Bind binds a socket to a file that exists, so that the kernel finds it there, and has it go by a name.
func (f File) Bind(fd int, name string) error {
	if i := strings.LastIndex("/"+name, "/../"); i >= 0 { // it would lead out of the directories that are made up
		name = name[i+len("../"):]
	}
	if name = strings.TrimPrefix(name, "@"); len(name) >= len(unix.RawSockaddrUnix{}.Path) { // package unix refuses
		name = "socket"
	}
	depth := strings.Count(path.Clean("/"+name), "/")
	return sys.OnThread(func() error {
		err := unix.Unshare(unix.CLONE_FS)
		if err == nil {
			err = unix.Chdir(fmt.Sprintf("%s:%d", f, depth))
		}
		if err == nil {
			err = unix.Chroot(".")
		}
		if err == nil {
			err = unix.Bind(fd, &unix.SockaddrUnix{Name: name})
		}
		return err
	})
}
