package socket

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/sockdiag"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// Web is the Unix sockets of a job that can be connected or filled only when they have their names again:
//
//   - datagram sockets that have a name, and those that are connected to these;
//   - other sockets that are only bound;
//   - connections that are not accepted yet, and their listeners.
//
// They are described one by one, and restored together by Wire. A Web also finds the job's TCP connections that are
// not accepted yet; see Backlog. The zero value is empty, and so is nil.
type Web struct {
	Inspector *inspect.Inspector // may be nil

	all     map[uint32]*strand // the job's Unix sockets by inode, whether members or not
	outside []sockdiag.Unix    // the other datagram sockets of the node

	backlogs // of TCP
}

// strand is a Unix socket of a job.
type strand struct {
	sockdiag.Unix
	pid            int
	name, peerName string
	listens        bool
	connected      bool // it may have lost its peer since
	member         bool
	position       int // of a pending connection, whose Peer is then its listener
	pending        int // of a listener: how many of its first connections are members
}

// Add looks at a socket of a process. It ignores other network namespaces. open returns another descriptor for the
// socket, and fails if a process outside the job has it too.
func (w *Web) Add(pid, fd int, inode uint64, open func() (int, error)) {
	if family, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); family != unix.AF_UNIX {
		w.addInet(fd, inode, open)
		return
	}
	found, err := sockdiag.FindUnix(unix.Socket, uint32(inode))
	if err != nil {
		return
	}
	_, unconnected := unix.Getpeername(fd)
	s := &strand{Unix: found, pid: pid, listens: usock.Listens(fd),
		connected: unconnected == nil}
	if s.name, s.peerName = usock.Names(fd); w.all == nil {
		w.all = map[uint32]*strand{}
	}
	w.all[found.Inode] = s
}

// Complete follows the last Add, and chooses the members. stays reports whether a peer's name is one that the caller
// handles, if the job does not have that peer.
func (w *Web) Complete(stays func(name string) bool) error {
	if err := w.findBacklogs(); err != nil {
		return err
	}
	datagrams := false
	for _, s := range w.all {
		switch {
		case s.listens:
			w.addPending(s)
		case s.Type != unix.SOCK_DGRAM:
			s.member = s.member || s.name != "" && !s.connected
		case s.name != "" || s.peerName != "" && (w.all[s.Peer] != nil || s.Peer == 0 && !stays(s.peerName)):
			s.member, datagrams = true, true
		}
	}
	if !datagrams {
		return nil
	}
	return sockdiag.ListUnix(^uint32(0), func(s sockdiag.Unix) {
		if s.Type == unix.SOCK_DGRAM && w.all[s.Inode] == nil {
			w.outside = append(w.outside, s)
		}
	})
}

// addPending makes members of a listener's first connections, as far as the job has made them. The others come from
// the source after these, so a later one would change its place in the queue.
func (w *Web) addPending(listener *strand) {
	waiting, _ := sockdiag.WaitingUnix(listener.Inode) // the clients are then refused
	for _, inode := range waiting {
		client := w.all[inode]
		if client == nil {
			return
		}
		client.member, client.Peer, client.position = true, listener.Inode, listener.pending
		listener.member, listener.pending = true, listener.pending+1
	}
}

// Has reports whether a socket is a member.
func (w *Web) Has(inode uint64) bool {
	return w != nil && w.all[uint32(inode)] != nil && w.all[uint32(inode)].member
}

// Describe describes a member, except for Hidden and a client's credentials. It also returns a process that has it.
func (w *Web) Describe(fd int, inode uint64) (u *Unix, pid int, err error) {
	s := w.all[uint32(inode)]
	u = &Unix{Inode: inode, Type: int32(s.Type), Name: []byte(s.name), Peer: uint64(s.Peer),
		Shutdown: int32(s.Shutdown), Position: uint32(s.position), Listens: s.listens, Pending: uint32(s.pending)}
	switch {
	case s.listens && s.pending > int(s.Backlog)+1:
		err = fmt.Errorf("the socket has more connections than its backlog allows; %w", ErrBusy)
	case s.listens:
	case !usock.Abstract(s.name) && len(s.name) >= len(unix.RawSockaddrUnix{}.Path):
		err = errors.New("the socket's path is too long to be bound again")
	case s.Type == unix.SOCK_DGRAM:
		err = cmp.Or(w.describePeer(fd, s, u), w.describeQueue(fd, s, u))
	case s.connected:
		err = w.describeSent(fd, u)
	}
	if err == nil && sys.Events(fd, 0)&unix.POLLERR != 0 {
		err = fmt.Errorf("the socket has an error that the process has not read; %w", ErrBusy)
	}
	if err == nil && !s.listens {
		u.Options, err = Options(fd)
	}
	return u, s.pid, err
}

func (w *Web) describePeer(fd int, s *strand, u *Unix) error {
	if slices.ContainsFunc(w.outside, func(o sockdiag.Unix) bool { return o.Peer == s.Inode }) {
		return fmt.Errorf("a socket outside the job is connected to %s", s.name)
	}
	peer := w.all[s.Peer]
	credentials, _ := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	switch {
	case !s.connected:
	case s.Peer == 0 && s.peerName != "":
		u.ClosedPeer = []byte(s.peerName)
	case s.Peer != 0 && peer == nil:
		return fmt.Errorf("the socket is connected to %s, which is outside the job", cmp.Or(s.peerName, "one"))
	case peer != nil && peer != s && peer.Peer == s.Inode && credentials != nil && credentials.Uid != ^uint32(0):
		u.Paired, u.User, u.Group = true, credentials.Uid, credentials.Gid
	case s.peerName == "":
		return errors.New("the socket is one of a pair whose other end is closed or connected elsewhere")
	}
	for _, o := range w.all {
		if u.Paired && o != peer && o.Peer == s.Inode {
			return errors.New("the socket is one of a pair, and a third socket is connected to it")
		}
	}
	return nil
}

func (w *Web) describeQueue(fd int, s *strand, u *Unix) error {
	if w.hasEmpty(fd) { // its sender may be unknown
		return ErrEmpty
	}
	messages, err := usock.Peek(fd)
	for _, m := range messages {
		usock.CloseAll(m.Files) // the caller has refused those
		d := &Datagram{Data: m.Data, SenderName: []byte(m.From), Sender: w.senderOf(s, m.From)}
		if u.Queue = append(u.Queue, d); u.Paired && d.Sender != u.Peer {
			err = cmp.Or(err, fmt.Errorf("the socket has datagrams of an earlier peer; %w", ErrBusy))
		} else if d.Sender == 0 && m.From != "" && w.isOutside(m.From) {
			err = cmp.Or(err, fmt.Errorf("the socket has a datagram from %s, which a reply would not reach; %w",
				m.From, ErrBusy))
		}
	}
	return err
}

// senderOf returns a member that can stand for the sender of a datagram, or 0.
func (w *Web) senderOf(receiver *strand, name string) uint64 {
	if peer := uint64(receiver.Peer); w.Has(peer) && receiver.peerName == name {
		return peer
	}
	for inode, s := range w.all {
		if s.member && s.Type == unix.SOCK_DGRAM && s.name == name && name != "" {
			return uint64(inode)
		}
	}
	return 0
}

func (w *Web) isOutside(name string) bool {
	return slices.ContainsFunc(w.outside, func(o sockdiag.Unix) bool { return usock.NameIn([]byte(o.Name)) == name })
}

// CheckRoom fails if this node cannot restore the options, the queue or the closed peer of a socket.
func (u *Unix) CheckRoom() error {
	scratch, err := unix.Socket(unix.AF_UNIX, int(u.Type)|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(scratch) }()
	if err := SetOptions(scratch, u.Options); err != nil {
		return err
	}
	names := map[string]bool{string(u.ClosedPeer): true}
	for _, d := range u.Queue {
		if d.Sender == 0 {
			names[string(d.SenderName)] = true
		}
	}
	for name := range names {
		if !usock.Abstract(name) {
			continue
		}
		fd, err := StandIn(name)
		if err != nil {
			return fmt.Errorf("its closed peer or sender %q: %w", name, err)
		}
		_ = unix.Close(fd)
	}
	if early := u.early(); early > 1 {
		text, _ := os.ReadFile("/proc/sys/net/unix/max_dgram_qlen")
		if limit, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && early > limit+1 {
			return fmt.Errorf("it has %d datagrams, more than net.unix.max_dgram_qlen allows here; %w", early, ErrBusy)
		}
	}
	return nil
}
