package socket

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// valueSize is the size in bytes of the longest value that is carried, other than a filter.
const valueSize = 32

// Options returns the options of a Unix, TCP or UDP socket. It omits most of those that have their usual value. It
// fails if the socket has an option that cannot be restored.
func Options(fd int) ([]*Option, error) {
	family, class, err := classify(fd)
	if err != nil {
		return nil, err
	}
	return optionsOf(fd, family, class)
}

func classify(fd int) (family int, c class, err error) {
	if family, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); family == unix.AF_UNIX {
		return family, classUnix, err
	}
	if kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); kind == unix.SOCK_DGRAM {
		return family, classUDP, err
	}
	if _, unconnected := unix.Getpeername(fd); unconnected != nil {
		return family, classIdle, err
	}
	return family, classConnection, err
}

func optionsOf(fd, family int, c class) (all []*Option, err error) {
	filter, err := programFilter(fd, c&classTCP != 0)
	if err != nil {
		return nil, err
	} else if len(filter) > 0 {
		all = append(all, &Option{Level: unix.SOL_SOCKET, Name: filterOption, Value: filter})
	}
	for g, o := range readOptions(fd, family, c) {
		if g.refusal != "" {
			return nil, errors.New("the socket " + g.refusal)
		}
		if c == classConnection && o.is(unix.SOL_SOCKET, unix.SO_KEEPALIVE) && isKeepaliveOff(fd) {
			binary.NativeEndian.PutUint32(o.Value, 1)
		}
		all = append(all, o)
	}
	return all, nil
}

// readOptions yields the options that must be described or refused.
func readOptions(fd, family int, c class) iter.Seq2[optionGroup, *Option] {
	return func(yield func(optionGroup, *Option) bool) {
		value := make([]byte, valueSize)
		for _, g := range optionTable {
			if g.class&c == 0 || g.level == unix.SOL_IPV6 && family != unix.AF_INET6 {
				continue
			}
			for _, name := range g.names {
				n, err := sys.Getsockopt(fd, g.level, name, value) // fails if the kernel lacks the option
				if err == nil && (g.always || !g.isUsual(value[:n])) &&
					!yield(g, &Option{Level: int32(g.level), Name: int32(name), Value: slices.Clone(value[:n])}) {
					return
				}
			}
		}
	}
}

// OmitDefaults removes the options of a connection that Make and Start need not look at. defaults is the Options of a
// new socket from Open, in the network namespace where the connection will be made.
func (s *State) OmitDefaults(defaults []*Option) {
	if s.Connection == nil { // Start may be given an older socket
		return
	}
	s.Options = slices.DeleteFunc(s.Options, func(o *Option) bool {
		d := find(defaults, int(o.Level), int(o.Name))
		return d != nil && !o.volatile() && bytes.Equal(d.Value, o.Value)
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
	return o.is(unix.SOL_IP, unix.IP_FREEBIND) || o.is(unix.SOL_IP, unix.IP_TRANSPARENT)
}

// SetOptions gives a new socket the result of Options.
func SetOptions(fd int, all []*Option) (first error) {
	now := make([]byte, valueSize)
	for _, o := range all {
		if err := o.set(fd, now); err != nil && first == nil {
			first = fmt.Errorf("socket option %d of level %d: %w", o.Name, o.Level, err)
		}
	}
	return first
}

// ReplaceOptions is SetOptions for a socket that has been used. It also resets the options that all omits.
func ReplaceOptions(fd int, all []*Option) error {
	family, class, err := classify(fd)
	if err != nil {
		return err
	}
	if find(all, unix.SOL_SOCKET, filterOption) == nil {
		detachFilter(fd)
	}
	for g, o := range readOptions(fd, family, class) {
		if g.always || g.refusal != "" || find(all, g.level, int(o.Name)) != nil {
			continue
		}
		usual := binary.LittleEndian.AppendUint64(nil, uint64(g.usual))
		if o.is(unix.SOL_TCP, unix.TCP_MAXSEG) { // its usual value is not a limit
			clear(usual)
		}
		err = cmp.Or(err, unix.SetsockoptString(fd, g.level, int(o.Name), string(usual[:min(len(o.Value), 8)])))
	}
	return cmp.Or(err, SetOptions(fd, all))
}

// set changes the option unless it has the right value. now is a buffer of valueSize bytes.
func (o *Option) set(fd int, now []byte) error {
	if o.is(unix.SOL_SOCKET, filterOption) {
		return attachEncoded(fd, o.Value)
	}
	n, err := sys.Getsockopt(fd, int(o.Level), int(o.Name), now)
	switch {
	case err == nil && bytes.Equal(now[:n], o.Value):
		return nil
	case err != nil && len(bytes.Trim(o.Value, "\x00")) == 0: // it is off, and this kernel lacks it
		return nil
	case o.is(unix.SOL_IPV6, unix.IPV6_V6ONLY):
		_ = unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_V6ONLY, numberOf(o.Value)) // fails after bind(2)
		return nil
	case o.is(unix.SOL_SOCKET, unix.SO_BINDTODEVICE):
		if err := unix.BindToDevice(fd, unix.ByteSliceToString(o.Value)); err != nil {
			return fmt.Errorf("interface %s: %w", unix.ByteSliceToString(o.Value), err)
		}
		return nil
	case o.is(unix.SOL_SOCKET, unix.SO_SNDBUF): // the kernel doubles these two: socket(7)
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, numberOf(o.Value)/2)
	case o.is(unix.SOL_SOCKET, unix.SO_RCVBUF):
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, numberOf(o.Value)/2)
	}
	return unix.SetsockoptString(fd, int(o.Level), int(o.Name), string(o.Value))
}

func (o *Option) is(level, name int) bool { return int(o.Level) == level && int(o.Name) == name }

// numberOf returns the int at the start of a value, or 0.
func numberOf(value []byte) int {
	if len(value) < 4 {
		return 0
	}
	return int(int32(binary.NativeEndian.Uint32(value)))
}

func find(all []*Option, level, name int) *Option {
	if i := slices.IndexFunc(all, func(o *Option) bool { return o.is(level, name) }); i >= 0 {
		return all[i]
	}
	return nil
}

// Option returns the value of a numeric option, or 0 if it is omitted.
func (s *State) Option(level, name int) int { return numberOf(find(s.Options, level, name).GetValue()) }
