package mqueue

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const (
	// A mirror is looked at soon after a close, and then ever more seldom: the kernel tells of the close before it
	// has removed the lock (__fput in fs/file_table.c). Of a close that is not the last it tells nothing, so one with
	// a registration is looked at every registeredTime.
	soonTime, registeredTime, seldomTime = 100 * time.Microsecond, 100 * time.Millisecond, time.Minute
	// arrivalTime is how long a mirror waits for a process that moves here.
	arrivalTime = time.Minute
)

// mirror stands for a handle. It is a FIFO of two pages, whose description in a program has a lock of flock(2).
type mirror struct {
	q      *Queues
	home   id.Node
	life   context.Context
	handle string
	user   uint32
	inode  uint64
	poked  chan struct{} // of capacity 1

	notifying sync.Mutex // of changes of registration
	leftUntil time.Time  // under that: how long one waits for its process to arrive elsewhere
	asking    sync.Mutex // one request at a time

	mu           sync.Mutex
	fd           int    // of this process; -1 after its end
	state        *State // nil: not known yet
	changed      chan struct{}
	lost         bool      // its handle is gone
	awaited      time.Time // till then it stays without a lock
	answered     []uint64
	receivers    int // that wait
	registration *Registration
}

func (m *mirror) path() string {
	return fmt.Sprintf("%s%d.%d.%s", call.QueueFiles, m.home, m.user, m.handle)
}

// parse takes what path has put into a name.
func (m *mirror) parse(name string) bool {
	_, err := fmt.Sscanf(name, "%d.%d.%s", &m.home, &m.user, &m.handle)
	return err == nil && m.home.Valid()
}

// open opens its FIFO for this process.
func (m *mirror) open() (err error) {
	if m.fd, err = unix.Open(m.path(), unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err != nil {
		return err
	}
	if _, err = unix.FcntlInt(uintptr(m.fd), unix.F_SETPIPE_SZ, int(full)*os.Getpagesize()); err == nil {
		m.inode, err = sys.Inode(m.fd)
	}
	if err != nil {
		_ = unix.Close(m.fd)
	}
	return err
}

// ask makes a request for its handle. The error is EIO if the home is gone or does not answer.
func (m *mirror) ask(ctx context.Context, r *Request) (*Reply, unix.Errno) {
	m.asking.Lock()
	defer m.asking.Unlock()
	m.mu.Lock()
	r.Handle, r.Answered, m.answered = m.handle, m.answered, nil
	lost := m.lost
	m.mu.Unlock()
	if lost {
		return nil, unix.EIO
	}
	reply, _, err := m.q.ask(ctx, m.home, r)
	if reply.Unknown || m.life.Err() != nil && err != nil {
		m.lose()
	} else if reply.State != nil {
		m.show(reply.State)
	}
	return reply, unix.Errno(reply.Errno)
}

// done notes that a call has its answer.
func (m *mirror) done(seq uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.answered) < maxCalls { // calls that fail here ask nothing
		m.answered = append(m.answered, seq)
	}
}

// known is its state, of which all but the messages and the notification is for good.
func (m *mirror) known(ctx context.Context) (*State, unix.Errno) {
	if st, _, _ := m.look(); st != nil {
		return st, 0
	}
	reply, e := m.ask(ctx, &Request{Op: Op_STAT})
	return reply.GetState(), e
}

// look is what it knows now, and a channel that is closed when that changes.
func (m *mirror) look() (st *State, lost bool, changed <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state, m.lost, m.changed
}

// show takes a state, unless it has a newer one.
func (m *mirror) show(st *State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lost || st.Time < m.state.GetTime() {
		return
	}
	if m.state = st; st.Armed != (m.registration != nil) {
		m.poke()
	}
	m.fill(st.level())
}

// lose has all calls fail from now on, and poll(2) invite to them.
func (m *mirror) lose() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lost = true
	m.fill(partly)
	m.poke()
}

// fill tells who waits, in the kernel or here. m.mu is held.
func (m *mirror) fill(to level) {
	size := os.Getpagesize()
	// Only a program that reads or writes its descriptor makes these fail, and confuses nobody but itself.
	if more := int(to)*size - sys.Unread(m.fd); more > 0 {
		_, _ = unix.Write(m.fd, make([]byte, more))
	} else if more < 0 {
		_, _ = unix.Read(m.fd, make([]byte, -more))
	}
	close(m.changed)
	m.changed = make(chan struct{})
}

func (m *mirror) poke() {
	select {
	case m.poked <- struct{}{}:
	default:
	}
}

// await has it stay for so long though no program has it.
func (m *mirror) await(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.awaited = time.Now().Add(d)
	m.poke()
}

// used reports whether a program has it, and else whether one will.
func (m *mirror) used() (now, later bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := unix.Flock(m.fd, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		m.awaited = time.Time{}
		return true, false
	}
	_ = unix.Flock(m.fd, unix.LOCK_UN) // it has no error
	return false, !m.lost && time.Now().Before(m.awaited)
}

// tend serves its registration, and ends it after its last close.
func (m *mirror) tend(ctx context.Context) {
	defer context.AfterFunc(m.life, m.lose)()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for pause := soonTime; ; pause = min(4*pause, seldomTime) {
		select {
		case <-ctx.Done():
			return
		case <-m.poked:
			pause = soonTime
		case <-timer.C:
		}
		registered := m.settle(ctx)
		if registered {
			pause = min(pause, registeredTime)
		}
		st, _, _ := m.look()
		if now, later := m.used(); later && st != nil {
			_, _ = m.ask(ctx, &Request{Op: Op_STAT}) // to learn that a copy has taken its place
		} else if !now && !later && !registered && m.end(ctx) {
			return
		}
		timer.Reset(pause)
	}
}

// end closes its handle and removes it, unless the home does not answer.
func (m *mirror) end(ctx context.Context) bool {
	_, e := m.ask(ctx, &Request{Op: Op_CLOSE})
	m.mu.Lock()
	if e != 0 && !m.lost {
		m.mu.Unlock()
		return false
	}
	err := errors.Join(os.Remove(m.path()), unix.Close(m.fd))
	m.fd, m.lost = -1, true
	m.mu.Unlock()
	if err != nil {
		m.q.host.Log.Warn("cannot remove the file of a closed queue", "op", "mqueue", "err", err)
	}
	m.q.remove(m)
	return true
}
