package shared

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/gate"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

const (
	// nrBind is the number of bind(2) on x86-64.
	nrBind = 49
	// publishTime is how long bind(2) waits for the other nodes before it fails.
	publishTime = time.Minute
	// familySize is what a struct sockaddr_un has before its name.
	familySize = 2
)

// withSocket calls use with a copy of the caller's socket, if that is in this node's network namespace. The copy is
// closed before the call returns to the program, because it would keep the socket's name in use.
func (s *Sockets) withSocket(c *gate.Call, use func(fd int)) {
	if link, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", c.TID, c.Int(0))); !strings.HasPrefix(link, "socket:") {
		return // closing another file may wait for its server, which may be this daemon
	}
	f, err := c.File(c.Int(0))
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	_ = sys.Control(f, func(fd int) error { // it is open
		if network, err := usock.Namespace(fd); err == nil && network == s.network {
			use(fd)
		}
		return nil
	})
}

func (s *Sockets) shares(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return name != "" && s.rules.shares(name, true)
}

// requestedName returns the name in the address argument of bind(2), or "" if it is not a unix(7) address.
func requestedName(c *gate.Call) string {
	size := int(c.Int(2))
	if size <= familySize || size > unix.SizeofSockaddrUnix {
		return ""
	}
	address := make([]byte, size)
	if c.Read(c.Args[1], address) != 0 || binary.NativeEndian.Uint16(address) != unix.AF_UNIX {
		return ""
	}
	name := nameOf(address[familySize:])
	if isPort(name) { // it is relative
		dir, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", c.TID))
		name = dir + "/" + name
	}
	if isPath(name) {
		name = withoutVar(path.Clean(name))
	}
	return name
}

// bind handles bind(2) of a shared name. It removes the name's proxy, so that a server can run on each node, and
// records the caller. It also publishes an abstract name, because listen(2) is not intercepted.
func (s *Sockets) bind(ctx context.Context, c *gate.Call) {
	name := requestedName(c)
	if !s.shares(name) {
		return
	}
	var inode uint64
	var kind int
	s.withSocket(c, func(fd int) {
		inode, _ = sys.Inode(fd)
		kind, _ = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	})
	if inode == 0 {
		return
	}
	c.Aside()
	defer s.reserve(c, name)()
	if who, ok := c.Caller(); ok && kind != unix.SOCK_DGRAM {
		l := &Listener{Owner: &Owner{User: who.EUID, Group: who.EGID}, Pid: who.PID, Private: c.LocalView(),
			Since: sys.Monotonic()}
		s.update(func() {
			if s.kept.Listeners[uint32(inode)] == nil {
				s.kept.Listeners[uint32(inode)] = l
			}
		})
		if usock.Abstract(name) && !l.Private {
			s.bindAbstract(ctx, c, name, uint32(inode))
			return
		}
	}
	c.ContinueUntil(ctx, bindTime, func() bool { return false })
}

// reserve keeps proxies off a name until release is called. An existing proxy stays unless it yields to the caller.
func (s *Sockets) reserve(c *gate.Call, name string) (release func()) {
	s.placing.Lock()
	defer s.placing.Unlock()
	if p := s.proxies[name]; p != nil && p.yieldsTo(c) {
		s.remove(name)
	}
	s.binding[name]++
	return func() {
		s.placing.Lock()
		defer s.placing.Unlock()
		if s.binding[name]--; s.binding[name] == 0 {
			delete(s.binding, name)
		}
		s.poke()
	}
}

// bindAbstract binds the caller's socket, and answers the call when all nodes have the name.
func (s *Sockets) bindAbstract(ctx context.Context, c *gate.Call, name string, inode uint32) {
	var err error = unix.EBADF
	s.withSocket(c, func(fd int) {
		if bound, _ := usock.Names(fd); c.Again && bound != "" {
			err = nil // bound before iod restarted
		} else {
			err = usock.BindAbstract(fd, name)
		}
	})
	if err != nil {
		c.Fail(sys.Errno(err))
	} else if err = s.publish(ctx); err == nil {
		c.Answer(0, 0)
	} else if ctx.Err() == nil {
		s.host.Log.Warn("bind fails with EIO", "op", "bind", "name", name, "err", err)
		s.update(func() { delete(s.kept.Listeners, inode) })
		c.Fail(unix.EIO)
	}
}

// yieldsTo reports whether a caller may take the proxy's name, and with it the clients on this node. An abstract name
// passes only to the server's own user, and a path to users who could remove the socket file.
func (p *proxy) yieldsTo(c *gate.Call) bool {
	who, ok := c.Caller()
	if p.dir < 0 {
		return ok && who.EUID == p.Owner.GetUser()
	}
	var dir unix.Stat_t
	if !ok || unix.Fstat(p.dir, &dir) != nil ||
		dir.Mode&unix.S_ISVTX != 0 && !slices.Contains([]uint32{0, dir.Uid, p.Owner.GetUser()}, who.FSUID) {
		return false
	}
	return sys.As(sys.Credentials{UID: who.FSUID, GID: who.FSGID, Groups: who.Groups}, func() error {
		return unix.Faccessat2(p.dir, "", unix.W_OK|unix.X_OK, unix.AT_EACCESS|unix.AT_EMPTY_PATH)
	}) == nil
}
