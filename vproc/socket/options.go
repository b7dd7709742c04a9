package socket

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// optionNames are those that a socket takes along, by level and in the order in which they are set.
var optionNames = [...]struct {
	level int
	names []int
}{
	{unix.SOL_IP, []int{unix.IP_TOS, unix.IP_PKTINFO, unix.IP_RECVERR, unix.IP_RECVTOS, unix.IP_RECVTTL,
		unix.IP_RECVORIGDSTADDR, unix.IP_MTU_DISCOVER, unix.IP_TTL, unix.IP_MULTICAST_TTL, unix.IP_MULTICAST_LOOP,
		unix.IP_FREEBIND, unix.IP_TRANSPARENT}},
	{unix.SOL_IPV6, []int{unix.IPV6_V6ONLY, unix.IPV6_TCLASS, unix.IPV6_RECVPKTINFO, unix.IPV6_RECVERR,
		unix.IPV6_RECVTCLASS, unix.IPV6_RECVHOPLIMIT, unix.IPV6_MTU_DISCOVER, unix.IPV6_UNICAST_HOPS}},
	{unix.SOL_TCP, []int{unix.TCP_NODELAY, unix.TCP_CORK, unix.TCP_KEEPIDLE, unix.TCP_KEEPINTVL, unix.TCP_KEEPCNT,
		unix.TCP_USER_TIMEOUT, unix.TCP_DEFER_ACCEPT, unix.TCP_NOTSENT_LOWAT, unix.TCP_LINGER2, unix.TCP_INQ,
		unix.TCP_CONGESTION}},
	{unix.SOL_SOCKET, []int{unix.SO_REUSEADDR, unix.SO_REUSEPORT, unix.SO_KEEPALIVE, unix.SO_BROADCAST, unix.SO_LINGER,
		unix.SO_OOBINLINE, unix.SO_PRIORITY, unix.SO_RCVLOWAT, unix.SO_RCVTIMEO, unix.SO_SNDTIMEO, unix.SO_TIMESTAMP,
		unix.SO_TIMESTAMPNS, unix.SO_PASSCRED, unix.SO_PEEK_OFF, unix.SO_ZEROCOPY, unix.SO_SNDBUF, unix.SO_RCVBUF,
		unix.SO_BUF_LOCK}},
}

// valueSize is the bytes of the longest of them.
const valueSize = 16

// Options is those that a socket of any family has.
func Options(fd int) (all []*Option) {
	kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	family, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	for _, l := range optionNames {
		if l.level != unix.SOL_SOCKET && family == unix.AF_UNIX ||
			l.level == unix.SOL_IPV6 && family != unix.AF_INET6 ||
			l.level == unix.SOL_TCP && kind != unix.SOCK_STREAM {
			continue
		}
		for _, name := range l.names {
			if kind == unix.SOCK_STREAM && l.level == unix.SOL_IP && name == unix.IP_MULTICAST_TTL {
				continue // it tells one, and takes none
			}
			value := make([]byte, valueSize)
			if n, err := sys.Getsockopt(fd, l.level, name, value); err == nil {
				all = append(all, &Option{Level: int32(l.level), Name: int32(name), Value: value[:n]})
			}
		}
	}
	return all
}

// OmitDefaults removes the options of a connection that Make and Start need not look at. defaults is the Options of a
// new socket from Open, in the network namespace where the connection will be made.
func (s *State) OmitDefaults(defaults []*Option) {
	if s.Connection == nil { // Start may be given an older socket
		return
	}
	s.Options = slices.DeleteFunc(s.Options, func(o *Option) bool {
		return !o.volatile() && slices.ContainsFunc(defaults, func(d *Option) bool {
			return d.Level == o.Level && d.Name == o.Name && bytes.Equal(d.Value, o.Value)
		})
	})
}

// volatile reports whether the option can change during Make or Start, or when another option is set.
func (o *Option) volatile() bool {
	switch name := int(o.Name); o.Level {
	case unix.SOL_SOCKET:
		return slices.Contains([]int{unix.SO_REUSEADDR, unix.SO_PRIORITY, unix.SO_SNDBUF, unix.SO_RCVBUF,
			unix.SO_BUF_LOCK}, name)
	case unix.SOL_TCP:
		return name == unix.TCP_NOTSENT_LOWAT || name == unix.TCP_CONGESTION
	case unix.SOL_IPV6:
		return name == unix.IPV6_V6ONLY || name == unix.IPV6_UNICAST_HOPS
	}
	return o.is(unix.SOL_IP, unix.IP_FREEBIND)
}

// SetOptions sets those that a socket does not have yet.
func SetOptions(fd int, all []*Option) (first error) {
	for _, o := range all {
		if err := o.set(fd); err != nil && first == nil {
			first = fmt.Errorf("socket option %d of level %d: %w", o.Name, o.Level, err)
		}
	}
	return first
}

func (o *Option) set(fd int) error {
	now := make([]byte, valueSize)
	if n, err := sys.Getsockopt(fd, int(o.Level), int(o.Name), now); err == nil && bytes.Equal(now[:n], o.Value) {
		return nil
	}
	switch {
	case o.is(unix.SOL_IPV6, unix.IPV6_V6ONLY):
		_ = unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_V6ONLY, o.number()) // after bind(2) its address decides
		return nil
	case o.is(unix.SOL_SOCKET, unix.SO_SNDBUF): // the kernel doubles these two: socket(7)
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, o.number()/2)
	case o.is(unix.SOL_SOCKET, unix.SO_RCVBUF):
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, o.number()/2)
	}
	return unix.SetsockoptString(fd, int(o.Level), int(o.Name), string(o.Value))
}

func (o *Option) is(level, name int) bool { return int(o.Level) == level && int(o.Name) == name }

func (o *Option) number() int {
	var n int32
	_, _ = binary.Decode(o.Value, binary.NativeEndian, &n) // else 0
	return int(n)
}

// Option is the value of one that is a number; 0 if there is none.
func (s *State) Option(level, name int) int {
	for _, o := range s.Options {
		if o.is(level, name) {
			return o.number()
		}
	}
	return 0
}
