package relay

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/internal/wire"
)

// A process that has left this node, or was started from it, has a surrogate with its PID here, so no deputy can have
// that. The role rexecd has the surrogate make the call. Where that fails, a deputy with another PID does.

// errandTime is how long that role is waited for.
const errandTime = 2 * time.Second

// standsFor reports whether the process of a PID here has the identity of who.
func standsFor(who sys.Identity, caps bool) bool {
	if who.PID <= 0 || unix.Kill(who.PID, 0) != nil {
		return false
	}
	here, err := proc.IdentityOf(who.PID)
	return err == nil && here.EUID == who.EUID && here.EGID == who.EGID && slices.Equal(here.Groups, who.Groups) &&
		(!caps || here.Caps&^who.Caps == 0)
}

// connectSurrogate is Connect by one, and reports whether that has worked.
func connectSurrogate(who sys.Identity, fd int, name string) bool {
	e, file := usock.Errand{PID: int32(who.PID)}, 0
	if _, err := fmt.Sscanf(name, pathFormat, &file); err == nil {
		return standsFor(who, true) && errand(e, fd, file)
	}
	e.Size = uint8(copy(e.Address[:], addressOf(name)))
	return usock.Abstract(name) && standsFor(who, false) && errand(e, fd)
}

// ListenAsSurrogate is Listen by one if there is one. That is a program to the gate, which hears of the call.
func ListenAsSurrogate(who sys.Identity, fd, backlog int) error {
	if standsFor(who, false) && errand(usock.Errand{PID: int32(who.PID), Backlog: int32(backlog)}, fd) {
		return nil
	}
	return Listen(who, fd, backlog)
}

// errand reports whether rexecd has done an errand. It waits in the kernel, which is quicker than Go's poller.
func errand(e usock.Errand, fds ...int) (done bool) {
	conn, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(conn) }()
	if unix.Connect(conn, &unix.SockaddrUnix{Name: filepath.Join(keeper.RunDir, keeper.RexecSocket)}) != nil {
		return false
	}
	_ = unix.Send(conn, []byte{usock.ForErrand, 0, 0}, unix.MSG_NOSIGNAL) // the read tells
	_ = unix.Sendmsg(conn, wire.Append(nil, e), unix.UnixRights(fds...), nil, unix.MSG_NOSIGNAL)
	_ = unix.Shutdown(conn, unix.SHUT_WR)
	answer := make([]byte, 2) // an earlier version has more to say
	for deadline := time.Now().Add(errandTime); time.Now().Before(deadline); {
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(conn), Events: unix.POLLIN}},
			int(max(time.Until(deadline).Milliseconds(), 1)))
		if n, err := unix.Read(conn, answer); !errors.Is(err, unix.EAGAIN) {
			return n == 1
		}
	}
	return false
}
