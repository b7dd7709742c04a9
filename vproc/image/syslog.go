package image

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/vproc/socket"
)

// kindLog is a datagram socket that is connected to the system log, as by syslog(3). Every node has one, and it never
// answers. So a process that leaves its node for good, or is restarted, gets a connection to the log of its new node.
// Path is the name of the peer.
const kindLog = "log"

// isSystemLog reports whether a name is that of a log's socket.
func isSystemLog(name string) bool {
	return slices.Contains([]string{"/dev/log", "/run/systemd/journal/dev-log", "/run/systemd/journal/socket"}, name)
}

func describeLog(f *openFile, peer string) (err error) {
	f.Kind, f.Path = kindLog, []byte(peer)
	f.Options, err = socket.Options(f.own)
	return err
}

// findLogs connects the sockets of kindLog while the process can still stay where it is.
func (r *Restorer) findLogs() error {
	for _, f := range r.Files {
		if f.Kind != kindLog {
			continue
		}
		fd, err := r.connectLog(f)
		if err != nil {
			return fmt.Errorf("descriptor %d: connect to %s: %w", f.first(), f.Path, err)
		}
		r.steered[f] = fd
	}
	return nil
}

func (r *Restorer) connectLog(f *File) (int, error) {
	if !isSystemLog(string(f.Path)) {
		return -1, ErrDamaged
	}
	file, err := r.look(f.Path)
	var st unix.Stat_t
	if err = cmp.Or(err, unix.Fstat(file, &st)); err != nil {
		return -1, err
	} else if st.Mode&unix.S_IWOTH == 0 { // a user may have written the image
		return -1, errors.New("it is not open to all users")
	}
	fd, err := r.keep(unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0))
	if err != nil {
		return -1, err
	}
	return fd, cmp.Or(unix.Connect(fd, &unix.SockaddrUnix{Name: ownLink(file)}), socket.SetOptions(fd, f.Options))
}
