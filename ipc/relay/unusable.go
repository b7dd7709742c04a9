package relay

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/ipc/relay/relaypb"
)

// A descriptor that cannot cross nodes is replaced by one on which all I/O fails with EBADF. The message and the
// connection survive, and the receiver gets an error where it uses the descriptor.

var errCrashed = errors.New("the daemon crashed while it had the descriptor")

// describeUnusable describes such a replacement. Nodes that do not know isUnusable open /dev/null with O_PATH.
func describeUnusable() *relaypb.File {
	return &relaypb.File{Mode: unix.S_IFCHR, Flags: unix.O_PATH, Path: []byte(os.DevNull)}
}

func isUnusable(f *relaypb.File) bool { return f.Mode == unix.S_IFCHR && f.Inode == 0 }

// openUnusable returns an O_PATH descriptor of a socket, which cannot be reopened through /proc either.
func openUnusable() (int, error) {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(socket) }()
	return sys.OpenAgain(socket, unix.O_PATH)
}

// logUnusable logs the first replacement of a link.
func (l *Link) logUnusable(cause error) {
	if !l.replaced.Swap(true) {
		l.relay.host.Log.Warn("the receiver of a descriptor gets EBADF when it uses it", "op", "relay",
			"name", l.call.Name, "peer", l.node(), "err", cause, "todo", "run both programs on one node")
	}
}
