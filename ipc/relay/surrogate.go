package relay

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync/atomic"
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

// connect is Connect by one, and reports whether that has worked.
func (es *errands) connect(who sys.Identity, fd int, name string) bool {
	e, file := usock.Errand{PID: int32(who.PID)}, 0
	if _, err := fmt.Sscanf(name, pathFormat, &file); err == nil {
		return standsFor(who, true) && es.run(e, fd, file)
	}
	e.Size = uint8(copy(e.Address[:], addressOf(name)))
	return usock.Abstract(name) && standsFor(who, false) && es.run(e, fd)
}

// ListenAsSurrogate is Listen by one if there is one. That is a program to the gate, which hears of the call.
func ListenAsSurrogate(who sys.Identity, fd, backlog int) error {
	var once *errands
	if standsFor(who, false) && once.run(usock.Errand{PID: int32(who.PID), Backlog: int32(backlog)}, fd) {
		return nil
	}
	return Listen(who, fd, backlog)
}

// errands keeps a connection to rexecd for the next errand. The zero value is ready to use.
type errands struct {
	idle atomic.Int64 // the descriptor plus 1, or 0
}

func (es *errands) close() {
	if conn := int(es.idle.Swap(0)) - 1; conn >= 0 {
		_ = unix.Close(conn)
	}
}

// run reports whether rexecd has done an errand. If es is nil, it keeps no connection.
func (es *errands) run(e usock.Errand, fds ...int) (done bool) {
	if es == nil {
		es = new(errands)
		defer es.close()
	}
	conn := int(es.idle.Swap(0)) - 1
	answer, err := askErrand(conn, e, fds)
	if err != nil && !errors.Is(err, unix.ETIMEDOUT) { // there was none, or rexecd has closed it
		_ = unix.Close(conn)
		if conn, err = dialErrands(); err == nil {
			answer, err = askErrand(conn, e, fds)
		}
	}
	if err != nil || !es.idle.CompareAndSwap(0, int64(conn)+1) {
		_ = unix.Close(conn)
	}
	return err == nil && answer == len(usock.ErrandDone)
}

// dialErrands returns a descriptor or -1, which the caller must close even after an error.
func dialErrands() (int, error) {
	conn, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err == nil {
		err = unix.Connect(conn, &unix.SockaddrUnix{Name: filepath.Join(keeper.RunDir, keeper.RexecSocket)})
	}
	if err == nil {
		err = unix.Send(conn, []byte{usock.ForErrand, 0, 0}, unix.MSG_NOSIGNAL)
	}
	return conn, err
}

// askErrand returns the length of the answer. It waits in the kernel, which is quicker than Go's poller.
func askErrand(conn int, e usock.Errand, fds []int) (int, error) {
	if err := unix.Sendmsg(conn, wire.Append(nil, e), unix.UnixRights(fds...), nil, unix.MSG_NOSIGNAL); err != nil {
		return 0, err
	}
	answer := make([]byte, len(usock.ErrandFailed))
	for deadline := time.Now().Add(errandTime); time.Now().Before(deadline); {
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(conn), Events: unix.POLLIN}},
			int(max(time.Until(deadline).Milliseconds(), 1)))
		if n, err := unix.Read(conn, answer); n == 0 && err == nil {
			return 0, io.EOF
		} else if !errors.Is(err, unix.EAGAIN) {
			return n, err
		}
	}
	return 0, unix.ETIMEDOUT
}
