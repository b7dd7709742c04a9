package steer

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/usock"
)

// Release e6d5524d has no links (links.go). A migration from or to such a node joins the real file and its substitute
// by a TCP connection, which migrates like any other and cannot pass descriptors. The files tcprelay*.go serve only
// that case.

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

// tcpRelay copies between a pipe or Unix socket and a connection. While it is halted, its fields have its whole state.
type tcpRelay struct {
	near, far int
	kind      int       // of the near socket; 0: it is a pipe
	in, out   direction // toward the near end, and away from it
	inode     uint64    // of the near end, if that is the peer of a substitute; 0: it is the real file
	file      uint64    // of what a Departure has taken it for
	shared    bool      // other processes have the near end, too
	packets   bool      // it is a pipe with O_DIRECT
	stage     [2]int    // of a pipe: a private one through which the data passes
	mark      int       // of special.MarkMoved, or -1
	failure   error

	id      uint64 // identifies it in a Transit
	journal int
	header  []byte         // the mapped start of the journal
	record  *keeper.Record // nil if it is not stored

	alarm  int       // an eventfd that halts it
	halted chan bool // says whether it has, or has ended before; nil: it does not run. Guarded by Steering.mu
}

func emptyRelay() *tcpRelay {
	return &tcpRelay{near: -1, far: -1, stage: [2]int{-1, -1}, mark: -1, journal: -1, alarm: -1}
}

// newRelay takes the descriptors, whatever the error is.
func newRelay(near, far, kind int, in, out, packets bool) (r *tcpRelay, err error) {
	r = emptyRelay()
	r.id, r.near, r.far, r.kind, r.packets = rand.Uint64(), near, far, kind, packets
	if err := r.createJournal(); err != nil {
		return r, err
	}
	r.in.set(cursor{ended: !in, over: !in})
	r.out.set(cursor{ended: !out, over: !out})
	if r.alarm, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil || kind != 0 {
		return r, err
	}
	return r, r.openStage()
}

func (r *tcpRelay) messages() bool { return r.kind != unix.SOCK_STREAM }

func (r *tcpRelay) closeNear() {
	usock.CloseAll([]int{r.mark, r.near, r.stage[0], r.stage[1]})
	r.mark, r.near, r.stage = -1, -1, [2]int{-1, -1}
}

func (r *tcpRelay) close() {
	r.closeNear()
	usock.CloseAll([]int{r.far, r.alarm, r.journal})
	unmap(&r.header)
	unmap(&r.in.buffer)
	unmap(&r.out.buffer)
}

func ring(alarm int) { _, _ = unix.Write(alarm, binary.NativeEndian.AppendUint64(nil, 1)) }

// admit charges a new relay to a user, and stores it.
func (s *Steering) admit(r *tcpRelay, uid uint32) error {
	if err := s.charge(r, uid); err != nil {
		return err
	}
	return s.store(r)
}

func (s *Steering) charge(r *tcpRelay, uid uint32) error {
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
func (s *Steering) end(r *tcpRelay) {
	r.record.Drop()
	s.mu.Lock()
	defer s.mu.Unlock()
	if uid, admitted := s.relays[r]; admitted {
		s.relayUsers.Remove(uid)
		delete(s.relays, r)
	}
	r.close()
}

func (s *Steering) start(r *tcpRelay) {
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
		interrupted := r.resume(s.ctx) != nil || r.run()
		allowRights()
		switch {
		case s.ctx.Err() != nil:
			s.end(r)
			halted <- false
		case interrupted:
			halted <- true
		default:
			r.closeNear()
			s.warnLost(s.store(r))
			halted <- false
			s.linger(r)
		}
	})
}

// linger ends a finished relay once its peer has received everything. If the connection were closed earlier, the
// kernel would discard the rest when more input arrives, or when the peer is silent for a few minutes.
func (s *Steering) linger(r *tcpRelay) {
	if r.failure != nil {
		s.c.Log.Warn("closed a pipe or socket of a migrated process", "op", "steer", "err", r.failure)
	}
	unacknowledged := []uint8{unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_CLOSING, unix.BPF_TCP_LAST_ACK}
	_ = unix.Shutdown(r.far, unix.SHUT_WR) // fails if the connection has ended
	for range retry.Until(s.ctx, time.Millisecond, lookTime) {
		info, err := unix.GetsockoptTCPInfo(r.far, unix.SOL_TCP, unix.TCP_INFO)
		if err != nil || !slices.Contains(unacknowledged, info.State) {
			break
		}
		// The program at the other end may not read until it has written. MSG_TRUNC leaves the buffer untouched.
		if room, err := r.in.room(relayRoom); err == nil {
			_, _, _ = unix.Recvfrom(r.far, room, unix.MSG_DONTWAIT|unix.MSG_TRUNC)
		}
	}
	s.end(r)
}

// halt halts the relay whose near end has an inode, if there is one and that is wanted.
func (s *Steering) halt(inode uint64, wanted bool) *tcpRelay {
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
func (r *tcpRelay) run() bool {
	for r.near >= 0 && r.failure == nil && (!r.in.over || !r.out.over) {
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
		if len(r.out.pending()) == 0 && files[0].Revents != 0 {
			r.readNear()
		}
		r.writeFar()
		r.settle(files[0].Revents, files[1].Revents)
	}
	return false
}

// interest is what it waits for. An end that nothing is to be written to has nothing to say by a hang-up.
func (r *tcpRelay) interest() []unix.PollFd {
	near, far := unix.PollFd{Fd: int32(r.near)}, unix.PollFd{Fd: int32(r.far)}
	if _, whole := r.next(); whole || r.in.ended && !r.in.over {
		near.Events = unix.POLLOUT
	} else if !r.in.over {
		far.Events = unix.POLLIN
	}
	if len(r.out.pending()) > 0 || r.out.ended && !r.out.over {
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

// settle passes on the end of each direction, either way. It saves that last, because a shutdown can be repeated.
func (r *tcpRelay) settle(near, far int16) {
	const gone = unix.POLLHUP | unix.POLLERR
	over := cursor{ended: true, over: true}
	_, whole := r.next()
	if !r.in.over && (near&gone != 0 || r.in.ended && !whole) {
		r.shut(unix.SHUT_WR)
		if r.kind == unix.SOCK_DGRAM { // which has no half
			r.out.set(over)
		}
		r.in.set(over)
	}
	if !r.out.over && (far&(gone|unix.POLLRDHUP) != 0 || r.out.ended && len(r.out.pending()) == 0) {
		_ = unix.Shutdown(r.far, unix.SHUT_WR)
		r.shut(unix.SHUT_RD)
		r.out.set(over)
	}
}

// shut shuts a socket down, unless other processes may have it: the last who closes it does that.
func (r *tcpRelay) shut(how int) {
	if r.kind != 0 && !r.shared {
		_ = unix.Shutdown(r.near, how)
	}
}
