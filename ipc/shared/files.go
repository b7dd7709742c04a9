package shared

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

const (
	// viewTime is how long /run and /tmp of the view are kept open: users may get another root.
	viewTime = 3 * time.Second
	// staleTime is how old the file of a socket must be that is replaced: bind(2) makes it before it can be found.
	staleTime = time.Second
	// overrule lets a thread or a deputy pass the modes of files, as root does.
	overrule = 1 << unix.CAP_DAC_OVERRIDE
)

// tops is /run and /tmp as users see them. They may be closed at any time, and say EAGAIN then.
type tops map[string]*os.File

func openTops(inView func(func() error) error) tops {
	t := tops{}
	_ = inView(func() error { // before there is a view no path is shared
		for _, top := range []string{"run", "tmp"} {
			if top == "tmp" && unix.Access(api.SharedTmpMark, unix.F_OK) == nil { // its sockets need no proxies
				continue
			}
			if f, err := os.OpenFile("/"+top, unix.O_PATH|unix.O_DIRECTORY, 0); err == nil {
				t[top] = f
			}
		}
		return nil
	})
	return t
}

func (t tops) close() {
	for _, f := range t {
		_ = f.Close()
	}
}

// split is the top of a path, and the rest.
func split(name string) (top, rest string) {
	top, rest, _ = strings.Cut(name[1:], "/")
	return top, rest
}

// open opens a path with O_PATH.
func (t tops) open(name string) (fd int, err error) {
	top, rest := split(name)
	if t[top] == nil {
		return -1, unix.ENOENT
	}
	err = sys.Control(t[top], func(dir int) error {
		fd, err = unix.Openat2(dir, "./"+rest, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS})
		return err
	})
	if err != nil && !errors.As(err, new(unix.Errno)) {
		return -1, unix.EAGAIN
	}
	return fd, err
}

func (t tops) stat(name string) (st unix.Stat_t, err error) {
	fd, err := t.open(name)
	if err != nil {
		return st, err
	}
	defer func() { _ = unix.Close(fd) }()
	err = unix.Fstat(fd, &st)
	return st, err
}

// glob is the paths that match a pattern.
func (t tops) glob(pattern string) (names []string) {
	if top, rest := split(pattern); t[top] != nil {
		_ = sys.Control(t[top], func(dir int) error { // it is closed by the caller only
			found, _ := fs.Glob(os.DirFS(relay.PathOf(dir)), rest)
			for _, name := range found {
				names = append(names, "/"+top+"/"+name)
			}
			return nil
		})
	}
	return names
}

func ownerOf(st *unix.Stat_t) *Owner {
	return &Owner{User: st.Uid, Group: st.Gid, Mode: st.Mode & 0o7777}
}

func isSocket(st *unix.Stat_t) bool { return st.Mode&unix.S_IFMT == unix.S_IFSOCK }

// directories is the owners of those of a path, below its top.
func (t tops) directories(name string) (owners []*Owner, err error) {
	for dir := path.Dir(name); path.Dir(dir) != "/"; dir = path.Dir(dir) {
		st, err := t.stat(dir)
		if err != nil {
			return nil, err
		}
		owners = append([]*Owner{ownerOf(&st)}, owners...)
	}
	return owners, nil
}

// boundTo reports whether a file is that of a socket. The device that sock_diag(7) tells is not that of stat(2) on all
// file systems, and the file may have been renamed.
func (k *socket) boundTo(name string, st *unix.Stat_t) bool {
	return k.file[0] == uint32(st.Ino) &&
		(k.file[1] == unix.Major(st.Dev)<<20|unix.Minor(st.Dev) || path.Base(k.name) == path.Base(name))
}

// errTaken is why a proxy is not placed where this node has something of its own.
var errTaken = errors.New("the name already exists on this node")

// vacant reports whether an offer's path is free, or has only a socket that a dead server of its owner has left.
func (t tops) vacant(o *Offer) (stale bool, err error) {
	fd, err := t.open(string(o.Name))
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(fd) }()
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || !isSocket(&st) || st.Uid != o.Owner.GetUser() ||
		time.Since(time.Unix(st.Ctim.Unix())).Abs() < staleTime {
		return false, errTaken
	}
	// With the wrong type a server does not notice it, and one in any network namespace makes it fail otherwise.
	probe, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(probe) }()
	if !errors.Is(unix.Connect(probe, &unix.SockaddrUnix{Name: relay.PathOf(fd)}), unix.ECONNREFUSED) {
		return false, errTaken
	}
	return true, nil
}

// bind binds a socket to an offer's path, with the owners and modes that this has at home. It returns the directory
// and the file.
func (t tops) bind(fd int, o *Offer) (dir int, file unix.Stat_t, err error) {
	if dir, err = t.prepare(o); err != nil {
		return -1, file, err
	}
	base := path.Base(string(o.Name))
	if err = bindIn(fd, dir, base, o.Owner); err == nil {
		err = unix.Fstatat(dir, base, &file, unix.AT_SYMLINK_NOFOLLOW)
	}
	if err != nil {
		_ = unix.Close(dir)
		return -1, file, err
	}
	return dir, file, nil
}

// prepare creates the missing directories of an offer's path, and removes a stale file. It returns the last directory.
func (t tops) prepare(o *Offer) (dir int, err error) {
	top, rest := split(string(o.Name))
	steps := strings.Split(rest, "/")
	if !fs.ValidPath(rest) || len(o.Directories) != len(steps)-1 {
		return -1, unix.EINVAL
	}
	stale, err := t.vacant(o)
	if err != nil {
		return -1, err
	}
	if dir, err = t.open("/" + top); err != nil {
		return -1, err
	}
	err = sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
		for i, owner := range o.Directories {
			next, err := enter(dir, steps[i], owner)
			if err != nil {
				return fmt.Errorf("directory %s: %w", steps[i], err)
			}
			_ = unix.Close(dir)
			dir = next
		}
		if err := become(o.Owner); err != nil {
			return err
		}
		if stale {
			_ = unix.Unlinkat(dir, steps[len(steps)-1], 0) // else bind fails
		}
		return nil
	})
	if err != nil {
		_ = unix.Close(dir)
		return -1, err
	}
	return dir, nil
}

// checkBind fails if prepare would find an obstacle. The offer is valid.
func (t tops) checkBind(o *Offer) error {
	top, rest := split(string(o.Name))
	if t[top] == nil {
		return fmt.Errorf("this node has no node-local /%s", top)
	}
	name, steps := "/"+top, strings.Split(rest, "/")
	for i, owner := range o.Directories {
		name += "/" + steps[i]
		if st, err := t.stat(name); err == nil && !admits(&st, owner) {
			return fmt.Errorf("directory %s: %w", name, errOtherOwner)
		}
	}
	_, err := t.vacant(o)
	return err
}

// bindIn binds a socket to a name in a directory.
func bindIn(fd, dir int, base string, o *Owner) error {
	return sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
		if err := errors.Join(become(o), unix.Fchdir(dir)); err != nil {
			return err
		}
		if strings.HasPrefix(base, "@") {
			base = "./" + base
		}
		return unix.Bind(fd, &unix.SockaddrUnix{Name: base})
	})
}

// become has this thread make files of an owner, so that none is changed by its name afterwards.
func become(o *Owner) error {
	unix.Umask(int(^o.GetMode() & 0o777))
	return sys.Assume(sys.Identity{EUID: o.GetUser(), EGID: o.GetGroup(), Caps: overrule})
}

var errOtherOwner = errors.New("the path has a different owner on this node")

// admits reports whether an existing directory has the same owner as at home, or is open to all. Nobody gets a file
// into a directory that is another user's here.
func admits(dir *unix.Stat_t, o *Owner) bool {
	return dir.Uid == o.GetUser() || dir.Mode&0o003 == 0o003
}

// enter opens a directory, and makes it if it is missing.
func enter(parent int, name string, o *Owner) (int, error) {
	if err := become(o); err != nil {
		return -1, err
	}
	made := unix.Mkdirat(parent, name, o.GetMode()) == nil
	dir, err := unix.Openat(parent, name, unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	var st unix.Stat_t
	if made {
		_ = unix.Fchmod(dir, o.GetMode()) // for S_ISGID, which mkdir(2) does not take
	}
	if unix.Fstat(dir, &st) != nil || !admits(&st, o) {
		_ = unix.Close(dir)
		return -1, errOtherOwner
	}
	return dir, nil
}
