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

// relayByTCP completes the description of a file whose other end stays, and returns the connection that goes with it.
// The caller closes that. peer is the result of otherEnd.
func (d *Departure) relayByTCP(fd int, peer uint64, alone bool, sub *Substitute) (far int, err error) {
	inode, err := sys.Inode(fd)
	if err != nil {
		return -1, err
	}
	conflicts := func(r *tcpRelay) bool { return r.file == inode && (r.inode != 0 || sub.Reads) }
	if slices.ContainsFunc(d.relays, conflicts) {
		return -1, errTwice
	}
	if r := d.s.halt(peer, alone); r != nil {
		r.file, d.relays, d.newest = inode, append(d.relays, r), r.id
		if err := r.describe(fd, sub); err != nil {
			return -1, err
		}
		return dup(r.far)
	}
	near, mark, err := sub.keep(fd)
	if err != nil {
		return -1, err
	}
	ours, far, err := connectedPair()
	r, failed := newRelay(near, ours, int(sub.Type), sub.Writes, sub.Reads, sub.Packets)
	r.file, r.shared, r.mark, d.relays, d.newest = inode, !alone, mark, append(d.relays, r), r.id
	if err = cmp.Or(err, failed); err == nil {
		err = d.s.admit(r, d.uid)
	}
	if err != nil {
		_ = unix.Close(far)
		return -1, err
	}
	return far, nil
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
func (r *tcpRelay) describe(fd int, sub *Substitute) (err error) {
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
func (r *tcpRelay) frame(to, piece []byte) []byte {
	if r.messages() {
		to = binary.BigEndian.AppendUint32(to, uint32(len(piece)))
	}
	return append(to, piece...)
}

// relayByTCP makes the relay of a substitute, which gets the input that it has room for. It takes the near end.
func (a *Arrival) relayByTCP(sub *Substitute, near, far int) error {
	far, err1 := dup(far)
	r, err2 := newRelay(near, far, sub.kind(), sub.Reads, sub.Writes || sub.Type != 0, sub.Packets)
	a.relays, a.newest = append(a.relays, r), r.id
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

// hasTCPRelay reports whether the near end of a running relay has an inode.
func (s *Steering) hasTCPRelay(inode uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.relays {
		if r.inode == inode && inode != 0 {
			return true
		}
	}
	return false
}
