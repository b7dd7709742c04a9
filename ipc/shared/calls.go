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

	"ssi/internal/call"
	"ssi/internal/gate"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

const (
	// The numbers of the calls on x86-64.
	nrBind, nrListen = 49, 50
	// publishTime is how long listen(2) waits for the other nodes before it fails.
	publishTime = time.Minute
	// familySize is what a struct sockaddr_un has before its name.
	familySize = 2
)

// inspect tells the name and the inode of a caller's socket, if that is of this node's network. It must not keep the
// socket open while the call goes on: its name is free when its program has closed it.
func (s *Sockets) inspect(c *gate.Call) (name string, inode uint64) {
	if link, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", c.TID, c.Int(0))); !strings.HasPrefix(link, "socket:") {
		return "", 0 // to close another file may wait for its server, which may be this role
	}
	f, err := c.File(c.Int(0))
	if err != nil {
		return "", 0
	}
	defer func() { _ = f.Close() }()
	_ = sys.Control(f, func(fd int) error { // it is open
		if network, err := usock.Namespace(fd); err == nil && network == s.network {
			a, _ := unix.Getsockname(fd)
			if inode, _ = sys.Inode(fd); addrPort(a).IsValid() {
				name = addrPort(a).String()
			} else {
				name = withoutVar(usock.NameOf(a))
			}
		}
		return nil
	})
	return name, inode
}

func (s *Sockets) shares(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return name != "" && s.rules.shares(name, true)
}

// bind lets a server of this node have the name of a proxy, so that a program that runs once on each node does.
func (s *Sockets) bind(ctx context.Context, c *gate.Call) {
	size := int(c.Int(2))
	if size <= familySize || size > unix.SizeofSockaddrUnix {
		return
	}
	address := make([]byte, size)
	if c.Read(c.Args[1], address) != 0 || binary.NativeEndian.Uint16(address) != unix.AF_UNIX {
		return
	}
	name := nameOf(address[familySize:])
	if isPort(name) { // it is relative
		dir, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", c.TID))
		name = dir + "/" + name
	}
	if isPath(name) {
		name = withoutVar(path.Clean(name))
	}
	if !s.shares(name) {
		return
	}
	if _, inode := s.inspect(c); inode == 0 {
		return
	}
	c.Aside()
	s.placing.Lock()
	if p := s.proxies[name]; p != nil && p.yieldsTo(c) {
		s.remove(name)
	}
	s.binding[name]++
	s.placing.Unlock()
	c.ContinueUntil(ctx, listenTime, func() bool { return false })
	s.placing.Lock()
	defer s.placing.Unlock()
	if s.binding[name]--; s.binding[name] == 0 {
		delete(s.binding, name)
	}
	s.poke()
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

// listen has a socket offered: one with an abstract name before the call returns, and others soon after.
func (s *Sockets) listen(ctx context.Context, c *gate.Call) {
	name, inode := s.inspect(c)
	if !s.shares(name) {
		return
	}
	who, ok := c.Caller()
	abstract := usock.Abstract(name)
	// To a bind(2) that the gate does not catch no proxy would give way.
	if !ok || abstract && slices.Contains(call.OtherAddresses(), uint32(familySize+len(name))) && !c.LocalView() {
		return
	}
	c.Aside()
	l := &Listener{Owner: &Owner{User: who.EUID, Group: who.EGID}, Pid: who.PID, Private: c.LocalView(),
		Since: sys.Monotonic()}
	s.update(func() {
		if s.kept.Listeners[uint32(inode)] == nil {
			s.kept.Listeners[uint32(inode)] = l
		}
	})
	if abstract && !l.Private {
		if err := s.publish(ctx); err != nil && ctx.Err() == nil {
			s.host.Log.Warn("listen fails with EIO", "op", "listen", "name", name, "err", err)
			s.update(func() {
				if s.kept.Listeners[uint32(inode)] == l {
					delete(s.kept.Listeners, uint32(inode))
				}
			})
			c.Fail(unix.EIO)
		}
		return
	}
	c.ContinueUntil(ctx, listenTime, func() bool { return false })
	s.poke()
}
