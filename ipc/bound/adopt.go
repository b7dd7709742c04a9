package bound

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// adopt binds a listener that has followed its process. Of two sockets of one file the kernel finds the newer
// (unix_find_socket_byinode), so it has the place of the proxy meanwhile: no other is made, and callers wait.
func (s *sockets) adopt(ctx context.Context, a special.Adoption) (none struct{}, err error) {
	fd, err := sys.CopyFile(a.PID, a.FD)
	if err != nil {
		return none, fmt.Errorf("the socket of %s: %w", a.Name, err)
	}
	defer func() { _ = unix.Close(fd) }()
	file, err := a.File.Fetch()
	if err != nil {
		return none, fmt.Errorf("the file of %s: %w", a.Name, err)
	}
	defer func() { _ = unix.Close(file) }()
	defer s.attempts.block(a.File)()
	if err := s.awaitAttempts(ctx, a.File); err != nil {
		return none, fmt.Errorf("connections to %s are being made: %w", a.Name, err)
	}
	call := relay.Call{Address: []byte(a.File)}
	call.Type, _ = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE) // else it cannot be bound
	for err = errClosed; errors.Is(err, errClosed); {
		var p *proxy
		if p, err = s.proxyFor(call); err == nil {
			err = p.giveWay(func() error { return listenAt(a, fd, file) })
		}
	}
	return none, err
}

func listenAt(a special.Adoption, fd, file int) error {
	if special.AtHome(file) != "" { // the socket that it has left here is about to give that up
		return unix.EADDRINUSE
	}
	err := a.File.Bind(fd, string(a.Name))
	if err == nil && a.Backlog >= 0 {
		err = relay.Listen(sys.Identity{UID: a.User, EUID: a.User, GID: a.Group, EGID: a.Group, Groups: a.Groups},
			fd, a.Backlog)
	}
	if err != nil {
		return fmt.Errorf("listen at %s: %w", a.Name, err)
	}
	return special.SetHome(file, true)
}

// awaitAttempts waits until the proxy has accepted the connections that have been made at the old home. Their threads
// would otherwise find the adopted listener, and the server would get each connection twice.
func (s *sockets) awaitAttempts(ctx context.Context, file special.File) error {
	for range retry.Until(ctx, 100*time.Microsecond, 10*time.Millisecond) {
		s.attempts.expireFile(file, time.Now(), s.accept)
		if s.accept(file); !s.attempts.dialing(file) {
			return nil
		}
	}
	return context.Cause(ctx)
}

// giveWay closes it, and has another socket bound before the next caller goes on.
func (p *proxy) giveWay(bind func() error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return errClosed
	}
	defer p.close()
	return bind()
}
