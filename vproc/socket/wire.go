package socket

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
)

// Wired is a member of a Web on its new node.
type Wired struct {
	*Unix
	FD int
	// Overflow is the end of Queue that found no room in Wire, because others have sent in the meantime.
	Overflow []*Datagram
}

// wiring is the state of Wire.
type wiring struct {
	members  map[uint64]*Wired
	standIns map[string]int
	visited  map[*Wired]bool
}

// Wire connects and fills the members of a Web, which have their names and listen if they should. It can be repeated
// after a crash, as long as the job has not run.
func Wire(all []*Wired) (err error) {
	w := wiring{members: map[uint64]*Wired{}, standIns: map[string]int{}, visited: map[*Wired]bool{}}
	all = slices.SortedStableFunc(slices.Values(all), func(a, b *Wired) int {
		return cmp.Compare(a.Position, b.Position)
	})
	for _, m := range all {
		w.members[m.Inode] = m
	}
	for _, step := range []func(*Wired) error{
		func(m *Wired) error { return w.fill(m, m.early()) }, w.connect,
		func(m *Wired) error { return w.fill(m, len(m.Queue)) }, (*Wired).sendAgain, (*Wired).finish,
	} {
		for _, m := range all {
			if failed := step(m); failed != nil && err == nil {
				err = fmt.Errorf("socket %q: %w", m.Name, failed)
			}
		}
	}
	for _, fd := range w.standIns {
		_ = unix.Close(fd)
	}
	return err
}

// early returns how many datagrams must arrive before the socket is connected. Its peer sends the rest, for which the
// kernel does not limit the length of the queue.
func (u *Unix) early() int {
	for i, d := range slices.Backward(u.Queue) {
		if fromPeer := d.Sender != 0 && d.Sender == u.Peer ||
			len(u.ClosedPeer) > 0 && string(d.SenderName) == string(u.ClosedPeer); !fromPeer {
			return i + 1
		}
	}
	return 0
}

// StandIn returns a datagram socket that has the name of one that is closed or on another node. Nobody finds it by a
// path. name may be empty.
func StandIn(name string) (int, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil || name == "" {
		return fd, err
	}
	file, err := usock.Name(fd, name)
	if _ = unix.Close(file); err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// find returns a member, or a stand-in with a name if inode is 0.
func (w *wiring) find(inode uint64, name []byte) (fd int, err error) {
	if m := w.members[inode]; m != nil {
		return m.FD, nil
	} else if inode != 0 {
		return -1, errors.New("its peer has not arrived")
	}
	fd, known := w.standIns[string(name)]
	if !known {
		if fd, err = StandIn(string(name)); err == nil {
			w.standIns[string(name)] = fd
		}
	}
	return fd, err
}

// reach calls use with an address of a bound socket.
func reach(fd int, use func(address []byte) error) error {
	name, _ := usock.Names(fd)
	if !usock.Abstract(name) {
		file, err := usock.FileOf(fd)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(file) }()
		name = fmt.Sprint("/proc/self/fd/", file)
	}
	return use(usock.Address(name))
}

// fill sends a socket those of its first n datagrams that it does not have yet.
func (w *wiring) fill(m *Wired, n int) error {
	if n == 0 || m.Overflow != nil {
		return nil
	}
	present, err := usock.Peek(m.FD)
	done := 0
	for _, p := range present {
		if usock.CloseAll(p.Files); done < n && string(p.Data) == string(m.Queue[done].Data) {
			done++
		}
	}
	send := func(address []byte) error {
		for ; done < n; done++ {
			d := m.Queue[done]
			from, err := w.find(d.Sender, d.SenderName)
			if err == nil {
				err = usock.Unlimit(from) // until finish
			}
			if err == nil {
				_, err = sys.Sendmsg(from, d.Data, nil, address, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
			}
			if err != nil {
				m.Overflow = m.Queue[done:]
				return err
			}
		}
		return nil
	}
	if m.Paired {
		return cmp.Or(err, send(nil))
	}
	return cmp.Or(err, reach(m.FD, send))
}

// connect connects a socket to its peer. A datagram socket then refuses all others, so those come first.
func (w *wiring) connect(m *Wired) (err error) {
	if w.visited[m] || m.Peer == 0 && len(m.ClosedPeer) == 0 {
		return nil
	}
	w.visited[m] = true
	for _, o := range w.members {
		if o.Peer == m.Inode {
			err = cmp.Or(err, w.connect(o))
		}
	}
	if _, unconnected := unix.Getpeername(m.FD); unconnected == nil {
		return err
	}
	peer, failed := w.find(m.Peer, m.ClosedPeer)
	if failed != nil {
		return failed
	}
	return cmp.Or(err, reach(peer, m.dial))
}

func (m *Wired) dial(address []byte) error {
	if m.Type == unix.SOCK_DGRAM {
		return sys.Connect(m.FD, address)
	}
	// Other clients may have filled the backlog in the meantime.
	if err := unix.SetsockoptTimeval(m.FD, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &unix.Timeval{Usec: 1}); err != nil {
		return err
	}
	return sys.As(sys.Credentials{UID: m.User, GID: m.Group, Groups: m.Groups}, func() error {
		_ = unix.Setfsuid(0) // the file has let it in once
		return sys.Connect(m.FD, address)
	})
}

// finish sets what would have been in the way of Wire.
func (m *Wired) finish() error {
	err := SetOptions(m.FD, m.Options)
	if m.Shutdown != 0 {
		err = cmp.Or(err, unix.Shutdown(m.FD, int(m.Shutdown)-1)) // RCV_SHUTDOWN is SHUT_RD + 1, and so on
	}
	return err
}
