package usock

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// End is one end of a connection, as the other end sees it.
type End struct {
	Name        string
	User, Group uint32
	PID         int // 0: any; a number that is in use here has the same effect
}

// Join is like Pair for ends with names, by which nobody finds them, and with credentials of their own. If neither has
// a name, both get the credentials of the second.
func Join(kind int, a, b End) (ends [2]int, err error) {
	for _, e := range []*End{&a, &b} {
		if e.PID <= 0 || !errors.Is(unix.Kill(e.PID, 0), unix.ESRCH) {
			e.PID = 0
		}
	}
	ends = [2]int{-1, -1}
	alike := a.User == b.User && a.Group == b.Group && a.PID == b.PID
	paired, apart := alike || a.Name+b.Name == "", Abstract(a.Name) || Abstract(b.Name)
	join := func() (err error) {
		switch {
		case paired:
			ends, err = b.pair(kind)
		case a.Name != "":
			ends[0], ends[1], err = accept(kind, a, b)
		default:
			ends[1], ends[0], err = accept(kind, b, a)
		}
		return err
	}
	switch {
	case paired && b.PID == 0:
		if ends, err = Pair(kind, b.User, b.Group, apart); err != nil {
			return ends, err
		}
	case apart:
		err = sys.Apart(sys.Credentials{}, join)
	default:
		err = sys.OnThread(join)
	}
	if err != nil {
		CloseAll(ends[:])
	} else if paired {
		a.name(ends[0])
		b.name(ends[1])
	}
	return ends, err
}

// name names a socket if it can. That fails for a path that fills sun_path.
func (e End) name(fd int) {
	if e.Name != "" {
		file, _ := Name(fd, e.Name)
		_ = unix.Close(file)
	}
}

// call has a deputy make a call as the process of e. The caller is locked to its thread.
func (e End) call(c sys.Call) error {
	calls := []sys.Call{c}
	who := sys.Identity{PID: e.PID, UID: e.User, EUID: e.User, GID: e.Group, EGID: e.Group}
	if err := sys.Deputize(who, calls); err != nil {
		return err
	} else if errno := calls[0].Errno(); errno != 0 {
		return errno
	}
	return nil
}

func (e End) pair(kind int) ([2]int, error) {
	fds := make([]byte, 8)
	if err := e.call(sys.Call{Nr: unix.SYS_SOCKETPAIR, Args: [6]uint64{unix.AF_UNIX, uint64(kind | unix.SOCK_CLOEXEC)},
		Mem: []sys.Memory{{Arg: 3, Data: fds}}}); err != nil {
		return [2]int{-1, -1}, err
	}
	return [2]int{int(binary.NativeEndian.Uint32(fds)), int(binary.NativeEndian.Uint32(fds[4:]))}, nil
}

// accept makes a connection by a listener with the server's name. The caller closes the results, also after an error.
func accept(kind int, server, client End) (accepted, connected int, err error) {
	listener, err := unix.Socket(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, -1, err
	}
	defer func() { _ = unix.Close(listener) }()
	if !Abstract(server.Name) { // package unix refuses a path that fills sun_path
		server.Name = server.Name[:min(len(server.Name), len(unix.RawSockaddrUnix{}.Path)-1)]
	}
	file, err := Name(listener, server.Name)
	if err != nil {
		return -1, -1, err
	}
	defer func() { _ = unix.Close(file) }()
	address := Address(server.Name)
	if file >= 0 {
		address = Address(fmt.Sprint("/proc/self/fd/", file))
	}
	if connected, err = unix.Socket(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0); err != nil {
		return -1, -1, err
	}
	client.name(connected)
	if err = cmp.Or(server.call(sys.Call{Nr: unix.SYS_LISTEN, Args: [6]uint64{uint64(listener), 1}}),
		client.call(sys.Call{Nr: unix.SYS_CONNECT, Args: [6]uint64{uint64(connected), 0, uint64(len(address))},
			Mem: []sys.Memory{{Arg: 1, Data: address}}})); err != nil {
		return -1, connected, err
	}
	if accepted, _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC); err != nil {
		return -1, connected, err
	}
	return accepted, connected, cmp.Or(unix.Fchown(accepted, int(server.User), int(server.Group)),
		unix.Fchown(connected, int(client.User), int(client.Group)))
}
