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
	"ssi/vproc/socket"
)

// relayRoom is the bytes of each buffer of the connection of a relay: about so much a process can write that nobody
// has read.
const relayRoom = 512 << 10

// relay describes a file whose other end stays. far is the connection that goes with it, which the caller closes.
func (d *Departure) relay(fd int, alone bool) (sub *Substitute, far int, err error) {
	inode, err := sys.Inode(fd)
	if err != nil {
		return nil, -1, err
	}
	if sub, err = substituteFor(fd); err != nil {
		return nil, -1, err
	}
	if slices.ContainsFunc(d.relays, func(r *relay) bool { return r.file == inode && (r.inode != 0 || sub.Reads) }) {
		return nil, -1, errors.New("it has opened that twice")
	}
	if r := d.s.halt(inode, alone); r != nil {
		r.file, d.relays = inode, append(d.relays, r)
		if err := r.describe(fd, sub); err != nil {
			return nil, -1, err
		}
		far, err = dup(r.far)
		return sub, far, err
	}
	near, err := dup(fd)
	if sub.Type == 0 { // a description of its own, which need not block
		_ = unix.Close(near)
		near, err = sys.OpenAgain(fd, unix.O_NONBLOCK|map[bool]int{true: unix.O_WRONLY}[sub.Writes])
	}
	if err != nil {
		return nil, -1, err
	}
	ours, far, err := connectedPair()
	r, failed := newRelay(near, ours, int(sub.Type), sub.Writes, sub.Reads)
	r.file, r.shared, d.relays = inode, !alone, append(d.relays, r)
	if err = cmp.Or(err, failed, d.s.admit(r)); err != nil {
		_ = unix.Close(far)
		return nil, -1, err
	}
	return sub, far, nil
}

// substituteFor is one that is like a file, and empty.
func substituteFor(fd int) (*Substitute, error) {
	if capacity, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); err == nil {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if mode := flags & unix.O_ACCMODE; err != nil || mode == unix.O_RDWR || flags&unix.O_DIRECT != 0 {
			return nil, cmp.Or(err, errors.New("it is open at both ends, or writes packets"))
		}
		writes := flags&unix.O_ACCMODE == unix.O_WRONLY
		return &Substitute{Reads: !writes, Writes: writes, Capacity: int32(capacity)}, nil
	}
	kind, err1 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	credentials, err2 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED)
	if credentials != 0 {
		return nil, errors.New("it is told who has sent what it reads")
	}
	sub := &Substitute{Type: int32(kind), Reads: true, Writes: true}
	sub.User, sub.Group = socket.PeerOf(fd)
	return sub, cmp.Or(err1, err2)
}

// connectedPair is the two ends of a connection over the loopback; -1 after an error.
func connectedPair() (ours, theirs int, err error) {
	open := func() int {
		fd, failed := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		err = cmp.Or(err, failed, unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_NODELAY, 1),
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
		err = fmt.Errorf("something came between; %w", socket.ErrBusy)
	}
	if err != nil {
		_, _ = unix.Close(ours), unix.Close(theirs)
		return -1, -1, fmt.Errorf("a connection for its relay: %w", err)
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
		var messages []socket.Message
		messages, err = socket.Peek(fd)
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
	sub.Input, sub.Output = append(sub.Input, r.in.pending...), r.out.pending
	return err
}

// frame appends what was read from the near end.
func (r *relay) frame(to, piece []byte) []byte {
	if r.messages() {
		to = binary.BigEndian.AppendUint32(to, uint32(len(piece)))
	}
	return append(to, piece...)
}

// make makes the file, with the input that it has room for, and its relay to a connection.
func (sub *Substitute) make(far int) (r *relay, theirs int, err error) {
	var ends [2]int
	kind := int(sub.Type)
	if kind == unix.SOCK_DGRAM { // which would not tell when it is closed
		kind = unix.SOCK_SEQPACKET
	}
	if kind == 0 {
		ends, err = sys.Pipe(int(sub.Capacity))
	} else if ends, err = socket.Pair(kind, sub.User, sub.Group); err == nil && !sub.Writes {
		_ = unix.Shutdown(ends[0], unix.SHUT_WR)
	}
	if err != nil {
		return nil, -1, err
	}
	if kind == 0 && sub.Writes {
		ends[0], ends[1] = ends[1], ends[0]
	}
	far, err1 := dup(far)
	r, err2 := newRelay(ends[1], far, kind, sub.Reads, sub.Writes || kind != 0)
	r.in.pending, r.out.pending = sub.Input, sub.Output
	if r.inode, err = sys.Inode(ends[0]); cmp.Or(err, err1, err2) != nil {
		r.close()
		return nil, -1, cmp.Or(err, err1, err2, unix.Close(ends[0]))
	}
	for r.writeNear() {
	}
	return r, ends[0], nil
}
