package steer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
)

const (
	// maxRelays is how many a node has; each takes a thread.
	maxRelays = 1536
	// maxMessage is the usual size of a buffer. A longer message gets a larger one.
	maxMessage = 256 << 10
	// lengthSize is the bytes of the length that is before each message.
	lengthSize = 4
	// chunk is how many bytes of a stream it reads at once.
	chunk = 128 << 10
)

// relay copies between a pipe or a socket of unix(7) and a connection. While it is halted its fields say all.
type relay struct {
	near, far int
	kind      int        // of the near socket; 0: it is a pipe
	in, out   direction  // toward the near end, and away from it
	inode     uint64     // of the near end, if that is the peer of a substitute; 0: it is the real file
	file      uint64     // of what a Departure has taken it for
	shared    bool       // other processes have the near end, too
	sluice    sys.Sluice // of a pipe: another one that holds one buffer
	mark      int        // of special.MarkMoved, or -1
	failure   error

	alarm  int       // an eventfd that halts it
	halted chan bool // says whether it has, or has ended before; nil: it does not run. Guarded by Steering.mu
}

type direction struct {
	pending []byte // read, and not written
	buffer  []byte // where that is, if it is not new
	ended   bool   // nothing more is to be read
	over    bool   // nor to be written
}

// room is so many bytes after those that are pending.
func (d *direction) room(n int) []byte {
	if len(d.pending) == 0 || cap(d.pending)-len(d.pending) < n {
		d.buffer = append(slices.Grow(d.buffer[:0], len(d.pending)+n), d.pending...)
		d.pending = d.buffer
	}
	return d.pending[len(d.pending):][:n]
}

// add has so many bytes of the room be pending; a message has left room for its length.
func (d *direction) add(n int, message bool) {
	if message {
		binary.BigEndian.PutUint32(d.pending[len(d.pending):][:lengthSize], uint32(n))
		n += lengthSize
	}
	d.pending = d.pending[:len(d.pending)+n]
}

// newRelay takes the descriptors, whatever the error is.
func newRelay(near, far, kind int, in, out bool) (r *relay, err error) {
	r = &relay{near: near, far: far, kind: kind, in: direction{ended: !in, over: !in},
		out: direction{ended: !out, over: !out}, sluice: [2]int{-1, -1}, mark: -1}
	if r.alarm, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil || kind != 0 || !out {
		return r, err
	}
	sluice, err := sys.Pipe(sys.PipeBuffer)
	if err == nil {
		r.sluice = sluice
	}
	return r, err
}

func (r *relay) messages() bool { return r.kind != unix.SOCK_STREAM }

func (r *relay) close() {
	usock.CloseAll([]int{r.mark, r.near, r.far, r.alarm, r.sluice[0], r.sluice[1]})
}

func ring(alarm int) { _, _ = unix.Write(alarm, binary.NativeEndian.AppendUint64(nil, 1)) }

// admit charges a new relay to a user.
func (s *Steering) admit(r *relay, uid uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.relayUsers.Allows(uid, maxRelays) {
		return fmt.Errorf("user %d has reached the limit of relayed pipes and sockets on node %d", uid, s.c.Node)
	}
	s.relays[r] = uid
	s.relayUsers.Add(uid)
	return nil
}

// end is for one that does not run.
func (s *Steering) end(r *relay) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if uid, admitted := s.relays[r]; admitted {
		s.relayUsers.Remove(uid)
		delete(s.relays, r)
	}
	r.close()
}

func (s *Steering) start(r *relay) {
	halted := make(chan bool, 1)
	s.mu.Lock()
	if r.halted = halted; s.ctx.Err() != nil { // a listener makes new ones until the end
		ring(r.alarm)
	}
	s.mu.Unlock()
	allowRights := func() {}
	if !r.shared {
		allowRights = refuseRights(r.near)
	}
	s.wg.Go(func() {
		goesOn := r.run() && s.ctx.Err() == nil
		allowRights()
		if r.failure != nil {
			s.c.Log.Warn("closed a socket of a migrated process", "op", "steer", "err", r.failure)
		}
		if !goesOn {
			s.end(r)
		}
		halted <- goesOn
	})
}

// halt halts the relay whose near end has an inode, if there is one and that is wanted.
func (s *Steering) halt(inode uint64, wanted bool) *relay {
	s.mu.Lock()
	for r := range s.relays {
		if halted := r.halted; r.inode == inode && inode != 0 && halted != nil && wanted {
			r.halted = nil
			ring(r.alarm)
			s.mu.Unlock()
			if <-halted {
				return r
			}
			return nil
		}
	}
	s.mu.Unlock()
	return nil
}

// run copies until it is interrupted, which it reports, or all is over.
func (r *relay) run() bool {
	for r.failure == nil && (!r.in.over || !r.out.over) {
		files := r.interest()
		if _, err := unix.Poll(files, -1); err != nil {
			continue
		}
		if files[2].Revents != 0 {
			_, _ = unix.Read(r.alarm, make([]byte, 8))
			return true
		}
		if _, whole := r.next(); !whole && files[1].Revents != 0 {
			r.readFar()
		}
		for r.writeNear() {
		}
		if len(r.out.pending) == 0 && files[0].Revents != 0 {
			r.readNear()
		}
		r.writeFar()
		r.settle(files[0].Revents, files[1].Revents)
	}
	return false
}

// interest is what it waits for. An end that nothing is to be written to has nothing to say by a hang-up.
func (r *relay) interest() []unix.PollFd {
	near, far := unix.PollFd{Fd: int32(r.near)}, unix.PollFd{Fd: int32(r.far)}
	if _, whole := r.next(); whole || r.in.ended && !r.in.over {
		near.Events = unix.POLLOUT
	} else if !r.in.over {
		far.Events = unix.POLLIN
	}
	if len(r.out.pending) > 0 || r.out.ended && !r.out.over {
		far.Events |= unix.POLLOUT
	} else if !r.out.over {
		near.Events |= unix.POLLIN
	}
	if r.kind == 0 && !r.out.over { // nothing comes back but the news that the reader has gone
		far.Events |= unix.POLLRDHUP
	}
	if near.Events == 0 && r.in.over {
		near.Fd = -1
	}
	if far.Events == 0 && r.out.over {
		far.Fd = -1
	}
	return []unix.PollFd{near, far, {Fd: int32(r.alarm), Events: unix.POLLIN}}
}

// settle passes on the end of each direction, either way.
func (r *relay) settle(near, far int16) {
	const gone = unix.POLLHUP | unix.POLLERR
	_, whole := r.next()
	if !r.in.over && (near&gone != 0 || r.in.ended && !whole) {
		if r.in = (direction{ended: true, over: true}); r.kind == unix.SOCK_DGRAM { // which has no half
			r.out = r.in
		}
		r.shut(unix.SHUT_WR)
	}
	if !r.out.over && (far&(gone|unix.POLLRDHUP) != 0 || r.out.ended && len(r.out.pending) == 0) {
		r.out = direction{ended: true, over: true}
		_ = unix.Shutdown(r.far, unix.SHUT_WR)
		r.shut(unix.SHUT_RD)
	}
}

// shut shuts a socket down, unless other processes may have it: the last who closes it does that.
func (r *relay) shut(how int) {
	if r.kind != 0 && !r.shared {
		_ = unix.Shutdown(r.near, how)
	}
}

// next is what is to be written to the near end, if it is all there.
func (r *relay) next() (piece []byte, whole bool) {
	b := r.in.pending
	if !r.messages() || len(b) < lengthSize {
		return b, len(b) > 0 && !r.messages()
	}
	n := lengthSize + int(binary.BigEndian.Uint32(b))
	return b[lengthSize:min(n, len(b))], n <= len(b)
}

// Those that follow make one call, and report whether it has moved something.

func (r *relay) readFar() bool {
	if r.in.ended {
		return false
	}
	n, _, err := unix.Recvfrom(r.far, r.in.room(chunk), unix.MSG_DONTWAIT)
	r.in.add(max(n, 0), false)
	r.in.ended = n <= 0 && !errors.Is(err, unix.EAGAIN)
	return n > 0
}

func (r *relay) writeNear() bool {
	piece, whole := r.next()
	if !whole {
		return false
	}
	var n int
	var err error
	if r.kind == 0 {
		n, err = unix.Write(r.near, piece)
	} else {
		n, err = send(r.near, piece, nil)
	}
	switch {
	case errors.Is(err, unix.EAGAIN):
	case err != nil:
		r.in = direction{ended: true}
	case r.messages() && n == len(piece):
		r.in.pending = r.in.pending[lengthSize+n:]
	case r.messages(): // of a pipe
		r.in.pending = r.in.pending[n:]
		binary.BigEndian.PutUint32(r.in.pending, uint32(len(piece)-n))
	default:
		r.in.pending = r.in.pending[n:]
	}
	return err == nil
}

func (r *relay) readNear() bool {
	if r.out.ended {
		return false
	}
	var n, flags int
	var err error
	switch r.kind {
	case 0:
		n, err = r.readPipe()
	case unix.SOCK_STREAM:
		n, _, flags, _, err = unix.Recvmsg(r.near, r.out.room(chunk), nil, unix.MSG_DONTWAIT)
	default:
		if n, err = usock.NextSize(r.near); err == nil {
			room := r.out.room(lengthSize + max(n, maxMessage))[lengthSize:]
			n, _, flags, _, err = unix.Recvmsg(r.near, room, nil, unix.MSG_DONTWAIT)
		}
	}
	switch {
	case errors.Is(err, unix.EAGAIN):
		return false
	case flags&(unix.MSG_CTRUNC|unix.MSG_TRUNC) != 0:
		r.failure = errors.New(
			"a descriptor was sent through the socket, or a long message while two processes were reading it")
		fallthrough
	case err != nil, n == 0 && (r.kind == 0 || !r.messages() || sys.Events(r.near, unix.POLLRDHUP) != 0):
		r.out.ended = true
		return false
	case r.kind != 0:
		r.out.add(n, r.messages())
	}
	return true
}

func (r *relay) writeFar() {
	if len(r.out.pending) == 0 {
		return
	}
	n, err := unix.SendmsgN(r.far, r.out.pending, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	if err == nil {
		r.out.pending = r.out.pending[n:]
	} else if !errors.Is(err, unix.EAGAIN) {
		r.out = direction{ended: true}
	}
}
