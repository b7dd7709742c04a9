package socket

import (
	"bytes"
	"encoding/binary"
	"fmt"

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
	for _, l := range optionNames {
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
