package usock

import (
	"encoding/binary"
	"os"
	"path"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Listens reports whether a socket of any family does.
func Listens(fd int) bool {
	listens, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
	return listens != 0
}

// Names is those of a socket of unix(7) and of its peer.
func Names(fd int) (own, peer string) {
	return NameIn(sys.UnixPath(fd, false)), NameIn(sys.UnixPath(fd, true))
}

// NameIn returns the name in a sun_path, or "". An abstract name follows "@", and may contain zero bytes. A path that
// begins with "@" follows "./".
func NameIn(sunPath []byte) string {
	if len(sunPath) > 0 && sunPath[0] == 0 {
		return "@" + string(sunPath[1:])
	}
	name, _, _ := strings.Cut(string(sunPath), "\x00")
	if Abstract(name) {
		return "./" + name
	}
	return name
}

// Address returns the struct sockaddr_un for a name, or nil for "".
func Address(name string) []byte {
	if name == "" {
		return nil
	}
	address := append(binary.NativeEndian.AppendUint16(nil, unix.AF_UNIX), name...)
	if Abstract(name) {
		address[2] = 0
	}
	return address
}

// ConnectAbstract is connect(2) to an abstract name; see BindAbstract.
func ConnectAbstract(fd int, name string) error {
	return syscall.Connect(fd, &syscall.SockaddrUnix{Name: name})
}

// Abstract reports whether a name is.
func Abstract(name string) bool { return strings.HasPrefix(name, "@") }

// BindAbstract is bind(2) to an abstract name. That may fill sun_path, which package unix refuses.
func BindAbstract(fd int, name string) error {
	return syscall.Bind(fd, &syscall.SockaddrUnix{Name: name})
}

// Name gives a socket a name by which nobody finds it, if that is a path: it is bound in a file system of its own, and
// file leads there. For an abstract name the socket must be of sys.Apart, and file is -1.
func Name(fd int, name string) (file int, err error) {
	if Abstract(name) {
		return -1, BindAbstract(fd, name)
	}
	fs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(fs) }()
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, err
	}
	root, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(root) }()
	file = -1
	err = sys.OnThread(func() error {
		dir, _ := path.Split(name)
		for _, step := range []func() error{
			func() error { return unix.Unshare(unix.CLONE_FS) },
			func() error { return unix.Fchdir(root) },
			func() error { return unix.Chroot(".") },
			func() error { unix.Umask(0); return os.MkdirAll("./"+dir, 0o700) },
			func() error { return unix.Bind(fd, &unix.SockaddrUnix{Name: name}) },
		} {
			if err := step(); err != nil {
				return err
			}
		}
		file, err = unix.Open(name, unix.O_PATH|unix.O_CLOEXEC, 0)
		return err
	})
	return file, err
}

// FileOf opens the file to which a socket is bound, as O_PATH.
func FileOf(fd int) (int, error) {
	const unixFile = unix.SIOCPROTOPRIVATE // SIOCUNIXFILE of linux/un.h
	file, err := unix.IoctlRetInt(fd, unixFile)
	if err != nil {
		return -1, err
	}
	return file, nil
}
