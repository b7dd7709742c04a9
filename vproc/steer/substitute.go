package steer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// relayRoom is the bytes of each buffer of the connection of a relay: about so much a process can write that nobody
// has read.
const relayRoom = 512 << 10

// relay describes a file whose other end stays. far is the connection that goes with it, which the caller closes.
func (d *Departure) relay(fd int, alone, packets bool) (sub *Substitute, far int, err error) {
	inode, err := sys.Inode(fd)
	if err != nil {
		return nil, -1, err
	}
	if sub, err = substituteFor(fd); err != nil {
		return nil, -1, err
	}
	if slices.ContainsFunc(d.relays, func(r *relay) bool { return r.file == inode && (r.inode != 0 || sub.Reads) }) {
		return nil, -1, errors.New("the process has opened the file twice")
	}
	other := inode // both ends of a pipe have one
	if sub.Packets = packets; sub.Type != 0 {
		diagnosis, _ := usock.Diagnose(fd) // else it is no substitute
		other = diagnosis.Peer
	}
	if r := d.s.halt(other, alone); r != nil {
		r.file, d.relays = inode, append(d.relays, r)
		if err := r.describe(fd, sub); err != nil {
			return nil, -1, err
		}
		far, err = dup(r.far)
		return sub, far, err
	}
	var near int
	if sub.Type == 0 {
		near, err = openPipe(fd, sub)
	} else {
		near, err = dup(fd)
	}
	if err != nil {
		return nil, -1, err
	}
	ours, far, err := connectedPair()
	r, failed := newRelay(near, ours, int(sub.Type), sub.Writes, sub.Reads, packets)
	r.file, r.shared, d.relays = inode, !alone, append(d.relays, r)
	if err = cmp.Or(err, failed, r.markFifo()); err == nil {
		err = d.s.admit(r, d.uid)
	}
	if err != nil {
		_ = unix.Close(far)
		return nil, -1, err
	}
	return sub, far, nil
}

// substituteFor is one that is like a file, and empty.
func substituteFor(fd int) (*Substitute, error) {
	if capacity, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); err == nil {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		writes := flags&unix.O_ACCMODE == unix.O_WRONLY // who has both ends writes to itself
		return &Substitute{Reads: !writes, Writes: writes, Capacity: int32(capacity)}, err
	}
	kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	own, peer := usock.Names(fd)
	sub := &Substitute{Type: int32(kind), Reads: true, Writes: true, Name: []byte(own), PeerName: []byte(peer),
		Options: socket.Options(fd)}
	sub.User, sub.Group = usock.PeerOf(fd)
	return sub, cmp.Or(err, untold(fd))
}

// untold fails if a socket would tell its process that this one sends.
func untold(fd int) error {
	credentials, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED)
	if credentials != 0 {
		return errors.New("the socket receives sender credentials (SO_PASSCRED)")
	}
	return err
}

// connectedPair is the two ends of a connection over the loopback; -1 after an error.
func connectedPair() (ours, theirs int, err error) {
	open := func() int {
		fd, failed := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		err = cmp.Or(err, failed, unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_NODELAY, 1),
			unix.SetsockoptString(fd, unix.SOL_TCP, unix.TCP_CONGESTION, "reno"), // others pace; the tunnel does that
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, relayRoom),
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, relayRoom),
			unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 1}),
			unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &unix.Timeval{Sec: 1}))
		return fd
	}
	listener, theirs := open(), open()
	defer func() { _ = unix.Close(listener) }()
	err = cmp.Or(err, unix.Bind(listener, socket.SockaddrOf(netip.MustParseAddrPort("127.0.0.1:0"))),
		unix.Listen(listener, 1))
	name, failed := unix.Getsockname(listener)
	if err = cmp.Or(err, failed); err == nil {
		err = unix.Connect(theirs, name)
	}
	var peer unix.Sockaddr
	if ours = -1; err == nil {
		ours, peer, err = unix.Accept4(listener, unix.SOCK_CLOEXEC)
	}
	if own, _ := unix.Getsockname(theirs); err == nil && socket.AddrOf(own) != socket.AddrOf(peer) ||
		errors.Is(err, unix.EINTR) {
		err = fmt.Errorf("the relay connection was interrupted; %w", socket.ErrBusy)
	}
	if err != nil {
		_, _ = unix.Close(ours), unix.Close(theirs)
		return -1, -1, fmt.Errorf("connect the relay: %w", err)
	}
	return ours, theirs, nil
}

// describe notes what is on its way in a relay that was halted; fd is its substitute.
func (r *relay) describe(fd int, sub *Substitute) (err error) {
	for r.readNear() {
	}
	for sys.Events(r.far, 0) != 0 && r.readFar() { // a connection that has ended takes nothing along
	}
	var unread [][]byte
	switch {
	case sub.Type != 0:
		var messages []usock.Message
		messages, err = usock.Peek(fd)
		for _, m := range messages {
			unread = append(unread, m.Data)
		}
		sub.Writes = !r.out.ended
	case sub.Reads:
		unread, err = sys.PeekPipe(fd)
	}
	for _, piece := range unread {
		sub.Input = r.frame(sub.Input, piece)
	}
	rest := r.in.pending()
	if r.in.done > 0 {
		var first []byte
		first, rest, _ = cutMessage(rest)
		sub.Input = r.frame(sub.Input, first[r.in.done:])
	}
	sub.Input, sub.Output = append(sub.Input, rest...), slices.Clone(r.out.pending())
	return cmp.Or(err, r.failure)
}

// frame appends what was read from the near end.
func (r *relay) frame(to, piece []byte) []byte {
	if r.messages() {
		to = binary.BigEndian.AppendUint32(to, uint32(len(piece)))
	}
	return append(to, piece...)
}

// make makes the file, and the near end of its relay.
func (sub *Substitute) make() (theirs, near int, err error) {
	if sub.Type == 0 {
		ends, err := sys.Pipe(int(sub.Capacity))
		if err == nil && sub.Packets {
			_ = writePackets(ends[1]) // it is a pipe
		}
		if sub.Writes {
			return ends[1], ends[0], err
		}
		return ends[0], ends[1], err
	}
	ends, err := usock.Pair(sub.kind(), sub.User, sub.Group,
		usock.Abstract(string(sub.Name)) || usock.Abstract(string(sub.PeerName)))
	if err != nil {
		return -1, -1, err
	}
	if err := socket.SetOptions(ends[0], sub.Options); err != nil {
		usock.CloseAll(ends[:])
		return -1, -1, err
	}
	if !sub.Writes {
		_ = unix.Shutdown(ends[0], unix.SHUT_WR)
	}
	name(ends[0], sub.Name)
	name(ends[1], sub.PeerName)
	return ends[0], ends[1], nil
}

// kind is the type that it gets: one of datagrams would not tell when it is closed.
func (sub *Substitute) kind() int {
	if sub.Type == unix.SOCK_DGRAM {
		return unix.SOCK_SEQPACKET
	}
	return int(sub.Type)
}

// name gives a socket one for getsockname(2) and getpeername(2), if it can.
func name(fd int, name []byte) {
	if len(name) > 0 {
		file, _ := usock.Name(fd, string(name))
		_ = unix.Close(file)
	}
}

func roomForMessages(fd int) error {
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, maxMessage)
}

// relay makes that of a substitute, which gets the input that it has room for. It takes the near end.
func (a *Arrival) relay(sub *Substitute, near, far int) error {
	far, err1 := dup(far)
	r, err2 := newRelay(near, far, sub.kind(), sub.Reads, sub.Writes || sub.Type != 0, sub.Packets)
	a.relays = append(a.relays, r)
	var err error
	if r.inode, err = sys.Inode(near); err == nil && r.kind == unix.SOCK_SEQPACKET {
		err = roomForMessages(near)
	}
	if err = cmp.Or(err, err1, err2); err != nil {
		return err
	}
	if err := cmp.Or(r.in.load(sub.Input), r.out.load(sub.Output), a.s.admit(r, a.uid)); err != nil {
		return err
	}
	for r.writeNear() {
	}
	return r.failure
}
