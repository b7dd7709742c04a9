package socket

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// checkHidden fails if a TCP or UDP socket has state that cannot be read or set. It sets s.Joined.
func (s *State) checkHidden(fd int) error {
	switch err := checkCounters(s.Options); {
	case err != nil:
		return err
	case hasLostDevice(fd, s.Options):
		return errors.New("the socket " + onInterface)
	case !s.UDP() && sys.Events(fd, 0)&unix.POLLERR != 0: // reading it would clear it
		return fmt.Errorf("the socket has an error that the process has not read; %w", ErrBusy)
	case s.Connection != nil && s.Option(unix.SOL_TCP, unix.TCP_SAVE_SYN) != 0:
		// A buffer that is too small leaves the packet in place.
		if _, err := sys.Getsockopt(fd, unix.SOL_TCP, unix.TCP_SAVED_SYN, nil); err != nil {
			return fmt.Errorf("the socket has an unread TCP_SAVED_SYN; %w", ErrBusy)
		}
	case s.UDP():
		if err := checkUncorked(fd); err != nil {
			return err
		}
	}
	extra, err := hasExtraMemory(fd)
	switch {
	case err != nil || !extra:
		return err
	case !s.UDP():
		return errors.New("the socket has TCP-MD5 or TCP-AO keys, or other state that cannot be read")
	case !s.Reachable():
		return errors.New("the socket has joined a multicast group, but has no port")
	}
	s.Joined = true
	return nil
}

// checkCounters fails if an option makes the kernel number the socket's sends.
func checkCounters(all []*Option) error {
	value := func(name int) int { return numberOf(find(all, unix.SOL_SOCKET, name).GetValue()) }
	if value(unix.SO_ZEROCOPY) != 0 {
		return errors.New("the socket uses SO_ZEROCOPY, whose notification counter cannot be restored")
	} else if value(unix.SO_TIMESTAMPING)&unix.SOF_TIMESTAMPING_OPT_ID != 0 {
		return errors.New("the socket uses SOF_TIMESTAMPING_OPT_ID, whose counter cannot be restored")
	}
	return nil
}

// checkUncorked fails if a datagram socket has output. Linux shows a corked datagram only by sending it.
func checkUncorked(fd int) error {
	if memoryOf(fd, unix.SK_MEMINFO_WMEM_ALLOC) > 0 {
		return fmt.Errorf("the socket has a datagram that is corked or being sent; %w", ErrBusy)
	}
	return nil
}

// deviceIn returns the name of the interface that the options bind a socket to, or "".
func deviceIn(all []*Option) string {
	return unix.ByteSliceToString(find(all, unix.SOL_SOCKET, unix.SO_BINDTODEVICE).GetValue())
}

// hasLostDevice reports whether a socket is bound to an interface that has been removed.
func hasLostDevice(fd int, all []*Option) bool {
	index, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX) // every socket has it
	return index != 0 && deviceIn(all) == ""
}

// CheckDevice fails if the socket is bound to an interface, unless the target's interface of that name can replace it.
// That applies to a job's socket that has no address yet, and to a detached one on the loopback interface.
func (s *State) CheckDevice(inJob bool) error {
	device := deviceIn(s.Options)
	if device == "" || inJob && !s.Reachable() && !s.Bound || s.Detached && device == loopback {
		return nil
	}
	return errors.New("the socket " + onInterface)
}

// hasExtraMemory reports whether the kernel has allocated option memory for anything but the socket's filter. Keys and
// group memberships cannot be read, but they are charged to that memory (sock_kmalloc in net/core/sock.c).
func hasExtraMemory(fd int) (bool, error) {
	used := optionMemory(fd)
	if used == 0 {
		return false, nil
	}
	filter, err := rawFilter(fd)
	if err != nil || len(filter) == 0 {
		return true, err
	}
	other, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(other) }()
	err = attachEncoded(other, filter)
	return used > optionMemory(other), err
}

func optionMemory(fd int) uint32 { return memoryOf(fd, unix.SK_MEMINFO_OPTMEM) }

// memoryOf returns a field of SO_MEMINFO, up to that of the option memory.
func memoryOf(fd, field int) uint32 {
	var info [4 * (unix.SK_MEMINFO_OPTMEM + 1)]byte
	_, _ = sys.Getsockopt(fd, unix.SOL_SOCKET, unix.SO_MEMINFO, info[:]) // every socket has it
	return binary.NativeEndian.Uint32(info[4*field:])
}
