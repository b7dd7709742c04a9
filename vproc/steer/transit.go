package steer

import (
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// Interrupted has the migrations that an earlier Steering stored and did not end. End must be called for each.
type Interrupted struct {
	Departures map[int]*Departure  // by PID
	Arrivals   map[string]*Arrival // by the key passed to Store
}

// Store lets the next Steering end the departure. The process must not run again before End, even after a crash.
func (d *Departure) Store() (err error) {
	t, fds := &Transit{Pid: int32(d.pid), Relays: idsOf(d.relays)}, []int(nil)
	for _, l := range d.sockets {
		if l.taken {
			t.Files, fds = append(t.Files, transitFile(l.State, l.guest)), append(fds, l.fd)
		}
	}
	d.record, err = d.s.storeTransit(t, fds)
	return err
}

// Store lets the next Steering end an arrival whose files all survive a crash. The process must not run before End.
func (a *Arrival) Store(key string) (err error) {
	t, fds := &Transit{Key: []byte(key), Relays: idsOf(a.relays)}, []int(nil)
	for _, in := range a.sockets {
		t.Files, fds = append(t.Files, transitFile(in.State, in.guest)), append(fds, in.fd)
	}
	for i, in := range a.sockets {
		if in.substitute >= 0 {
			t.Substitutes, fds = append(t.Substitutes, uint32(i)), append(fds, in.substitute)
		}
	}
	a.record, err = a.s.storeTransit(t, fds)
	return err
}

func transitFile(state *socket.State, g *guest) *File {
	f := &File{Socket: state.Remainder()}
	if g != nil {
		f.Owner = uint32(g.owner)
	}
	return f
}

func (s *Steering) storeTransit(t *Transit, fds []int) (*keeper.Record, error) {
	r := s.transits.NewRecord()
	data, err := proto.Marshal(t)
	if err != nil || len(fds)+len(t.Relays) == 0 {
		return r, err
	}
	return r, r.Store(data, fds...)
}

// recoverTransit adds a stored departure or arrival to found, and closes the files. The lock is held.
func (s *Steering) recoverTransit(found Interrupted, relays recoveredRelays, r *keeper.Record, data []byte,
	files []*os.File) (err error) {
	defer closeAll(files)
	var t Transit
	if proto.Unmarshal(data, &t) != nil || len(t.Files)+len(t.Substitutes) != len(files) {
		r.Drop()
		return errors.New("the stored sockets of a migration have an unsupported format")
	}
	own := func(i int) int {
		fd, failed := dupFile(files[i])
		err = errors.Join(err, failed)
		return fd
	}
	if t.Pid != 0 {
		d := &Departure{s: s, pid: int(t.Pid), pidfd: -1, record: r, relays: relays.claim(t.Relays)}
		found.Departures[d.pid] = d
		for i, f := range t.Files {
			if fd := own(i); fd >= 0 {
				err = errors.Join(err, d.recoverSocket(f, fd))
			}
		}
		return err
	}
	a := s.Arrive(0)
	found.Arrivals[string(t.Key)], a.record, a.relays = a, r, relays.claim(t.Relays)
	for i, f := range t.Files {
		fd, substitute := own(i), -1
		if n := slices.Index(t.Substitutes, uint32(i)); n >= 0 {
			substitute = own(len(t.Files) + n)
			a.recovered = append(a.recovered, substitute)
		} else {
			a.recovered = append(a.recovered, fd)
		}
		err = errors.Join(err, a.recoverSocket(f, fd, substitute))
	}
	return err
}

func dupFile(f *os.File) (own int, err error) {
	own = -1
	err = sys.Control(f, func(fd int) (err error) { own, err = dup(fd); return err })
	return own, err
}

// recoverSocket repeats divert for a stored socket, and takes the descriptor.
func (d *Departure) recoverSocket(f *File, fd int) error {
	s := d.s
	l := &leaving{State: f.Socket, fd: fd, flow: flowOf(f.Socket), guest: s.guests[id.Node(f.Owner)], taken: true}
	switch r := s.routes[l.flow]; {
	case l.guest != nil:
		l.guest.marks[l.flow] = &mark{}
	case f.Owner != 0: // its namespace is lost
		return unix.Close(fd)
	case r != nil: // it has a placeholder, so it has left
		r.node, r.since = 0, time.Now()
		return unix.Close(fd)
	default:
		err := s.openCapture()
		if err == nil {
			err = s.park(l.flow, l.State, 0)
		}
		if err != nil {
			return errors.Join(err, unix.Close(fd))
		}
	}
	d.sockets = append(d.sockets, l)
	return nil
}

// recoverSocket takes a stored socket, which End may have started already.
func (a *Arrival) recoverSocket(f *File, fd, substitute int) error {
	in := &arriving{State: f.Socket, fd: fd, substitute: substitute, flow: flowOf(f.Socket),
		guest: a.s.guests[id.Node(f.Owner)]}
	if g := in.guest; g != nil {
		if g.marks[in.flow] = (&mark{arrives: true}); a.guests[g.owner] == nil {
			a.guests[g.owner], g.moves = g, g.moves+1
		}
	} else if r := a.s.routes[in.flow]; r != nil && f.Owner == 0 && in.Reachable() {
		in.route, r.moving = r, true
	}
	a.sockets = append(a.sockets, in)
	return in.Suspend(fd)
}
