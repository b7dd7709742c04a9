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
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// Interrupted has the migrations that an earlier Steering stored and did not end. End must be called for each.
type Interrupted struct {
	Departures map[int]*Departure  // by PID
	Arrivals   map[string]*Arrival // by the key passed to Store
}

// Store lets the next Steering end the departure. The process must not run again before End, even after a crash.
func (d *Departure) Store() error { return d.store(&Transit{Pid: int32(d.pid)}) }

func (d *Departure) store(t *Transit) (err error) {
	var fds []int
	t.Relays, t.Links, t.Target = idsOf(d.relays), numbersOf(d.links), uint32(d.to)
	for _, l := range d.sockets {
		if l.taken {
			t.Files, fds = append(t.Files, transitFile(l.State, l.guest)), append(fds, l.fd)
		}
	}
	d.record, err = d.s.storeTransit(t, fds)
	return err
}

// Store lets the next Steering end an arrival whose files all survive a crash. The process must not run before End.
func (a *Arrival) Store(key string) error { return a.store(&Transit{Key: []byte(key)}) }

func (a *Arrival) store(t *Transit) (err error) {
	var fds []int
	t.Relays, t.Links = idsOf(a.relays), numbersOf(a.links)
	for _, in := range a.sockets {
		t.Files, fds = append(t.Files, transitFile(in.State, in.guest)), append(fds, in.fd)
	}
	for i, in := range a.sockets {
		if in.substitute >= 0 {
			t.Substitutes, fds = append(t.Substitutes, uint32(i)), append(fds, in.substitute)
		}
	}
	t.Members = map[uint32]*socket.Unix{}
	for _, f := range a.linked {
		if t.Linked, fds = append(t.Linked, uint32(f.position)), append(fds, f.fd); f.member != nil {
			t.Members[uint32(f.position)] = f.member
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
	if err != nil || len(fds)+len(t.Relays)+len(t.Links) == 0 || s.transits == nil {
		return r, err
	}
	return r, r.Store(data, fds...)
}

// recoverTransit adds a stored departure or arrival to found, and closes the files. The lock is held.
func (s *Steering) recoverTransit(found *recovery, r *keeper.Record, data []byte, files []*os.File) (err error) {
	defer keeper.CloseAll(files)
	var t Transit
	if proto.Unmarshal(data, &t) != nil || len(t.Files)+len(t.Substitutes)+len(t.Linked) != len(files) {
		r.Drop()
		return errors.New("the stored sockets of a migration have an unsupported format")
	}
	fds := make([]int, len(files))
	for i, f := range files {
		if fds[i], err = dupFile(f); err != nil {
			r.Drop()
			usock.CloseAll(fds[:i])
			return err
		}
	}
	if t.Pid != 0 {
		return found.addDeparture(&Departure{s: s, pid: int(t.Pid), pidfd: -1, record: r}, &t, fds)
	}
	a := s.Arrive(0)
	a.record = r
	return found.addArrival(a, &t, fds)
}

func (found *recovery) addDeparture(d *Departure, t *Transit, fds []int) (err error) {
	if t.Connection != 0 {
		found.connections[t.Connection] = d.End
	} else {
		found.Departures[d.pid] = d
	}
	d.relays = found.relays.claim(t.Relays)
	for _, r := range d.relays {
		found.leaving[r.id] = d
	}
	d.links, d.to = found.links.claim(t.Links), id.Node(t.Target)
	for _, l := range d.links {
		found.leaving[l.Number()] = d
	}
	for i, f := range t.Files {
		err = errors.Join(err, d.recoverSocket(f, fds[i]))
	}
	return err
}

func (found *recovery) addArrival(a *Arrival, t *Transit, fds []int) (err error) {
	if t.Connection != 0 {
		found.connections[t.Connection] = a.End
	} else {
		found.Arrivals[string(t.Key)] = a
	}
	a.relays, a.recovered = found.relays.claim(t.Relays), slices.Clone(fds[:len(t.Files)])
	for _, r := range a.relays {
		found.arriving[r.id] = a
	}
	for i, f := range t.Files {
		substitute := -1
		if n := slices.Index(t.Substitutes, uint32(i)); n >= 0 {
			substitute = fds[len(t.Files)+n]
			a.recovered[i] = substitute
		}
		err = errors.Join(err, a.recoverSocket(f, fds[i], substitute))
	}
	a.links = found.links.claim(t.Links)
	for _, l := range a.links {
		found.arriving[l.Number()] = a
	}
	for i, position := range t.Linked {
		f := linkedFile{int(position), fds[len(t.Files)+len(t.Substitutes)+i], t.Members[position]}
		a.linked, a.recovered = append(a.linked, f), slices.Insert(a.recovered, f.position, f.fd)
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
	case l.Sibling:
	case l.guest != nil:
		l.guest.marks[l.flow] = &mark{}
	case f.Owner != 0: // its namespace is lost
		return unix.Close(fd)
	case r != nil && r.guest != nil:
		r.moving = true
	case r != nil && l.Detached: // another socket has the route
		l.Sibling = true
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
	} else if r := a.s.routes[in.flow]; r != nil && f.Owner == 0 && in.Reachable() && !in.Detached && !in.Sibling {
		in.route, r.moving = r, true
	}
	a.sockets = append(a.sockets, in)
	return in.Suspend(fd)
}
