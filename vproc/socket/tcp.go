package socket

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// The queues of TCP_REPAIR_QUEUE.
const noQueue, receiveQueue, sendQueue = 0, 1, 2

// inMicroseconds is the bit of TCP_TIMESTAMP that gives the unit of a connection's timestamps.
const inMicroseconds = 1

// maxQueue is the bytes in a queue above which the time to read it grows out of proportion.
const maxQueue = 32 << 20

// window is struct tcp_repair_window.
type window struct{ UpdatedAt, Send, Largest, Receive, ToldAt uint32 }

// legal is one that the kernel takes while it expects a sequence number. It tells others after memory ran short.
func (w window) legal(next uint32) window {
	if int32(w.UpdatedAt-(next+w.Receive)) > 0 {
		w.UpdatedAt = next + w.Receive
	}
	if int32(w.ToldAt-next) > 0 {
		w.ToldAt = next
	}
	return w
}

// shut returns a window that lets nothing be sent, and counts everything before next as acknowledged.
func (w window) shut(next uint32) window {
	w = w.legal(next)
	w.Send, w.Receive, w.ToldAt = 0, uint32(max(int32(w.ToldAt+w.Receive-next), 0)), next
	return w.legal(next)
}

// repair is a socket in repair mode. After an error its methods do nothing.
type repair struct {
	fd  int
	err error
}

func (r *repair) do(what string, f func() error) {
	if r.err != nil {
		return
	}
	if err := f(); err != nil {
		r.err = fmt.Errorf("%s: %w", what, err)
	}
}

// set sets an option of TCP to a value of fixed size.
func (r *repair) set(name int, value any) {
	r.do(fmt.Sprint("set option ", name, " of TCP"), func() error {
		b, err := binary.Append(nil, binary.NativeEndian, value)
		return cmp.Or(err, unix.SetsockoptString(r.fd, unix.SOL_TCP, name, string(b)))
	})
}

func (r *repair) get(name int, into any) {
	r.do(fmt.Sprint("option ", name, " of TCP"), func() error {
		b := make([]byte, binary.Size(into))
		_, err := sys.Getsockopt(r.fd, unix.SOL_TCP, name, b)
		_, short := binary.Decode(b, binary.NativeEndian, into)
		return cmp.Or(err, short)
	})
}

func (r *repair) count(request uint) (n uint32) {
	r.do("read the socket queues", func() (err error) { n, err = unix.IoctlGetUint32(r.fd, request); return err })
	return n
}

// peek is so many bytes of a queue, and the sequence number after its end.
func (r *repair) peek(queue int32, n uint32) (b []byte, end uint32) {
	r.set(unix.TCP_REPAIR_QUEUE, queue)
	r.get(unix.TCP_QUEUE_SEQ, &end)
	r.do("read the socket queues", func() error {
		if n > maxQueue {
			return fmt.Errorf("a queue has more than %d MiB; %w", maxQueue>>20, ErrBusy)
		} else if n == 0 {
			return nil
		}
		b = make([]byte, n+1)
		got, _, err := unix.Recvfrom(r.fd, b, unix.MSG_PEEK|unix.MSG_DONTWAIT)
		if b = b[:n]; err == nil && got != int(n) {
			err = fmt.Errorf("the queues are changing; %w", ErrBusy)
		}
		return err
	})
	r.set(unix.TCP_REPAIR_QUEUE, int32(noQueue))
	return b, end
}

func (r *repair) write(b []byte) {
	r.do("restore the socket queues", func() error {
		const piece = 32 << 10 // the receive queue takes each as one packet
		for len(b) > 0 {
			n, err := unix.SendmsgN(r.fd, b[:min(len(b), piece)], nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
			if err != nil {
				return err
			}
			b = b[n:]
		}
		return nil
	})
}

func (s *State) lookAtTCP(fd int) error {
	info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)
	if err != nil {
		return err
	}
	switch info.State {
	case unix.BPF_TCP_LISTEN:
		s.Listens, s.Backlog = true, info.Sacked
	case unix.BPF_TCP_SYN_SENT:
		return s.lookAtConnecting(fd)
	case unix.BPF_TCP_SYN_RECV:
		return fmt.Errorf("the socket is connecting; %w", ErrBusy)
	case unix.BPF_TCP_CLOSE:
		local, _ := s.Names()
		s.Ended, s.Bound = s.ReadShut, !s.ReadShut && (local.Port() != 0 || !local.Addr().Unmap().IsUnspecified())
	default:
		s.Connection = &Connection{}
	}
	return nil
}

// lookAtConnecting reads the peer's address, which getpeername(2) reports only after the handshake.
func (s *State) lookAtConnecting(fd int) error {
	const portAt, v4At, v6At = 2, 4, 8
	name, at, size := make([]byte, unix.SizeofSockaddrInet6), v6At, 16
	if s.Family == unix.AF_INET {
		name, at, size = name[:unix.SizeofSockaddrInet4], v4At, 4
	}
	if _, err := sys.Getsockopt(fd, unix.SOL_SOCKET, unix.SO_PEERNAME, name); err != nil {
		return fmt.Errorf("the socket is connecting; %w", ErrBusy)
	}
	addr, _ := netip.AddrFromSlice(name[at : at+size])
	s.Remote, _ = netip.AddrPortFrom(addr, binary.BigEndian.Uint16(name[portAt:])).MarshalBinary() // never fails
	s.Connecting = true
	return nil
}

// trialConnect checks, without a packet, that a socket can connect from its address. Only Start sends the SYN, because
// the pauses between retransmissions would grow during a long restore.
func trialConnect(fd int, local, remote netip.AddrPort) error {
	r := &repair{fd: fd, err: Deafen(fd)}
	r.connect(local, remote, 1, 1)
	return r.err
}

// endTrialConnect undoes trialConnect. The socket keeps its port.
func endTrialConnect(fd int) error {
	r := &repair{fd: fd}
	r.do("disconnect", func() error { return sys.Disconnect(fd) })
	r.set(unix.TCP_REPAIR_QUEUE, int32(sendQueue))
	r.set(unix.TCP_QUEUE_SEQ, uint32(0)) // so that connect(2) chooses a new one
	r.set(unix.TCP_REPAIR_QUEUE, int32(noQueue))
	r.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_OFF_NO_WP))
	return r.err
}

// beginConnect sends a SYN, unless an earlier call has, and does not wait for the answer.
func beginConnect(fd int, remote netip.AddrPort) error {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if err = cmp.Or(err, unix.SetNonblock(fd, true)); err != nil {
		return err
	}
	err = unix.Connect(fd, SockaddrOf(remote))
	if errors.Is(err, unix.EINPROGRESS) || errors.Is(err, unix.EALREADY) || errors.Is(err, unix.EISCONN) {
		err = nil
	}
	return cmp.Or(err, unix.SetNonblock(fd, flags&unix.O_NONBLOCK != 0))
}

// ReceivedFin reports whether the peer of a connection has ended its output, and all of that has arrived.
func ReceivedFin(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)
	return err == nil &&
		slices.Contains([]uint8{unix.BPF_TCP_CLOSE_WAIT, unix.BPF_TCP_LAST_ACK, unix.BPF_TCP_CLOSING}, info.State)
}

// Waiting is how many connections a listener has that were not accepted yet.
func Waiting(fd int) int {
	info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)
	if err != nil {
		return 0
	}
	return int(info.Unacked)
}

// Describe completes the result of Look. Whatever the error is, Hear must follow, or Mute.
func (s *State) Describe(fd int) error {
	c, r := s.Connection, &repair{fd: fd}
	switch {
	case s.Listens && Waiting(fd) > len(s.Pending):
		return errWaiting("")
	case c == nil && !s.UDP() && !s.Listens:
		return s.peekUnread(fd)
	case c == nil:
		return nil
	}
	r.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_ON))
	defer s.endRepair(fd, unix.TCP_REPAIR_OFF_NO_WP) // its program may go on at any moment
	// With no window to send into its timers cannot have it go on; the new socket would not believe the peer then.
	var was, now window
	r.get(unix.TCP_REPAIR_WINDOW, &was)
	_, next := r.peek(receiveQueue, 0)
	r.set(unix.TCP_REPAIR_WINDOW, was.shut(next))
	var info unix.TCPInfo
	var raw [8]byte // the scales of the windows are bit fields
	r.do("TCP_INFO", func() error {
		p, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)
		info = *cmp.Or(p, &info)
		return err
	})
	r.get(unix.TCP_INFO, &raw)
	c.WriteShut = slices.Contains([]uint8{unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_FIN_WAIT2, unix.BPF_TCP_LAST_ACK,
		unix.BPF_TCP_CLOSING}, info.State)
	c.takeQueues(r)
	c.takeAgreed(r, info.Options, uint32(raw[6]))
	c.Window, _ = binary.Append(nil, binary.NativeEndian, was) // its size is fixed
	events := sys.Events(fd, unix.POLLRDHUP|unix.POLLPRI)
	s.ReadShut = events&unix.POLLRDHUP != 0
	r.get(unix.TCP_REPAIR_WINDOW, &now)
	if _, again := r.peek(receiveQueue, 0); r.err == nil &&
		(again != next || now.Send != 0 || info.State == unix.BPF_TCP_CLOSE || events&unix.POLLPRI != 0) {
		return fmt.Errorf("a packet was in transit, or the socket has urgent data; %w", ErrBusy)
	}
	r.do("SO_ATTACH_FILTER", func() error { return answerProbes(fd, next) })
	return r.err
}

func (c *Connection) takeQueues(r *repair) {
	// A FIN has a number, too. One that was received is a gap after the data, which nobody is going to miss.
	queued, unsent, fin := r.count(unix.SIOCOUTQ), r.count(unix.SIOCOUTQNSD), uint32(0)
	if c.WriteShut {
		fin = 1
	}
	written := max(queued, fin) - fin
	c.Sent = min(queued-unsent, written)
	c.Written, c.WrittenAt = r.peek(sendQueue, written)
	c.Received, c.ReceivedAt = r.peek(receiveQueue, r.count(unix.SIOCINQ))
	c.WrittenAt, c.ReceivedAt = c.WrittenAt-written-fin, c.ReceivedAt-uint32(len(c.Received))
}

// takeAgreed notes the options of its handshake.
func (c *Connection) takeAgreed(r *repair, options uint8, scales uint32) {
	const timestamps, sack, scaled, microseconds = 1, 2, 4, 64 // TCPI_OPT_
	var largest uint32
	r.get(unix.TCP_MAXSEG, &largest)
	c.Agreed, c.Described = []uint32{unix.TCPOPT_MAXSEG, largest}, time.Now().UnixNano()
	if options&scaled != 0 {
		c.Agreed = append(c.Agreed, unix.TCPOPT_WINDOW, scales&15|scales>>4<<16)
	}
	if options&sack != 0 {
		c.Agreed = append(c.Agreed, unix.TCPOPT_SACK_PERMITTED, 0)
	}
	if options&timestamps != 0 {
		c.Agreed, c.Timestamp = append(c.Agreed, unix.TCPOPT_TIMESTAMP, 0), new(uint32)
		if r.get(unix.TCP_TIMESTAMP, c.Timestamp); options&microseconds == 0 {
			*c.Timestamp &^= inMicroseconds // before Linux 6.7, that bit is part of the time
		}
	}
}

func (s *State) endRepair(fd, how int) {
	_ = unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, how) // else it has ended
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, s.Option(unix.SOL_SOCKET, unix.SO_REUSEADDR))
}

// Mute has a connection say nothing when it is closed. It is of no use to its program then.
func (s *State) Mute(fd int) {
	if s.Connection != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON) // else it has ended
	}
}

// Probe has one that hears again ask its peer for the window at once. Its program must stand still.
func (s *State) Probe(fd int) {
	if s.Mute(fd); s.Connection != nil {
		s.endRepair(fd, unix.TCP_REPAIR_OFF)
	}
}

// connect connects without a packet, from these sequence numbers.
func (r *repair) connect(local, remote netip.AddrPort, receive, send uint32) {
	r.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_ON))
	r.do("bind to "+local.String(), func() error { return unix.Bind(r.fd, SockaddrOf(local)) })
	r.set(unix.TCP_REPAIR_QUEUE, int32(receiveQueue))
	r.set(unix.TCP_QUEUE_SEQ, receive)
	r.set(unix.TCP_REPAIR_QUEUE, int32(sendQueue))
	r.set(unix.TCP_QUEUE_SEQ, send)
	r.do("connect to "+remote.String(), func() error { return unix.Connect(r.fd, SockaddrOf(remote)) })
}

func (c *Connection) make(fd int, local, remote netip.AddrPort) error {
	var w window
	if _, err := binary.Decode(c.Window, binary.NativeEndian, &w); err != nil || int(c.Sent) > len(c.Written) {
		return errors.New("the socket description is damaged")
	}
	if c.WriteShut && int(c.Sent) == len(c.Written) {
		// The peer may have the FIN. Until start has sent that again, Linux drops all segments that acknowledge it,
		// including those that would open the window.
		w.Send = max(w.Send, c.Sent+1)
		w.Largest = max(w.Largest, w.Send)
	}
	r := &repair{fd: fd, err: Deafen(fd)}
	for _, room := range []int{unix.SO_RCVBUFFORCE, unix.SO_SNDBUFFORCE} { // until Start
		r.do("enlarge the socket buffers",
			func() error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, room, 2*maxQueue) })
	}
	r.set(unix.TCP_NOTSENT_LOWAT, int32(2*maxQueue))
	r.connect(local, remote, c.ReceivedAt, c.WrittenAt)
	if sendsKeepalives(fd) { // it was no connection at first
		r.do("SO_ATTACH_FILTER", func() error { return Deafen(fd) })
	}
	r.set(unix.TCP_REPAIR_OPTIONS, c.Agreed)
	if c.Timestamp != nil {
		r.set(unix.TCP_TIMESTAMP, c.timestamp())
	}
	// Nothing else has the kernel compute the size of segments anew.
	r.do("IP_OPTIONS", func() error { return unix.SetsockoptString(fd, unix.SOL_IP, unix.IP_OPTIONS, "") })
	r.write(c.Written[:c.Sent])
	r.set(unix.TCP_REPAIR_QUEUE, int32(receiveQueue))
	r.write(c.Received)
	r.set(unix.TCP_REPAIR_QUEUE, int32(noQueue))
	r.set(unix.TCP_REPAIR_WINDOW, w.legal(c.ReceivedAt+uint32(len(c.Received))))
	return r.err
}

// timestamp is ahead of all that the old socket has sent, or the peer would drop every segment: RFC 7323, 5.3.
func (c *Connection) timestamp() uint32 {
	const margin = 100 * time.Millisecond
	passed, unit := max(time.Since(time.Unix(0, c.Described)), 0)+margin, time.Millisecond
	if *c.Timestamp&inMicroseconds != 0 {
		unit = time.Microsecond
	}
	return *c.Timestamp + uint32(passed/unit)&^inMicroseconds
}

// start ends repair mode. Without a peer, a window probe would be answered with a reset.
func (c *Connection) start(fd int, hasPeer bool) error {
	r, how := &repair{fd: fd}, unix.TCP_REPAIR_OFF
	if !hasPeer {
		how = unix.TCP_REPAIR_OFF_NO_WP
	}
	r.set(unix.TCP_REPAIR, int32(how))
	r.write(c.Written[c.Sent:])
	if c.WriteShut { // once more: the peer's answer tells whether it has it
		r.do("shutdown", func() error { return unix.Shutdown(fd, unix.SHUT_WR) })
	}
	return r.err
}
