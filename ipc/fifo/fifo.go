package fifo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/rate"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/names"
	"ssi/ipc/relay"
)

const (
	kind = "fifo"
	// The methods for other nodes; each takes a special.File and answers yes or no.
	methodReader, methodReads = "ssi.ipc.Fifo/Reader", "ssi.ipc.Fifo/Reads"
	methodFull, methodWrites  = "ssi.ipc.Fifo/Full", "ssi.ipc.Fifo/Writes"
	methodResume              = "ssi.ipc.Fifo/Resume" // methodReader for a node whose leftover waits for a link
	// Seats without readers are given up whenever there are sweepFifos more than after the last time.
	maxFifos, sweepFifos = 12288, 256
	seatDir              = keeper.RunDir + "/fifos"
)

// fifos is those of a node.
type fifos struct {
	host    *iod.Host
	relay   *relay.Relay
	seats   *names.Table    // who has the seat
	readers *names.Table    // who has readers; a node that is asked and has none gives its seat up
	ctx     context.Context // ends with run
	stop    context.CancelFunc
	running chan struct{} // closed by run, when all state has been restored
	wg      sync.WaitGroup

	mu      sync.Mutex
	table   map[special.File]*fifo
	holds   map[*hold]bool
	swept   int         // how many were left
	entries rate.Shares // of table, for the fifos that were opened on this node
	kept    rate.Shares // bytes of leftovers
}

// fifo is what this node knows of one.
type fifo struct {
	file  special.File
	name  string
	users int // of this structure

	entering int // opens and links that are being admitted; see enter

	charged bool   // it counts in fifos.entries
	uid     uint32 // its first opener on this node, who is charged for it and its leftovers

	seat      seat
	readers   door
	arrivals  int                   // counts the readers
	dialers   map[id.Node]bool      // that may have writers; nil: all
	inlets    map[*relay.Link]*flow // from other nodes
	leftovers map[id.Node]*leftover
	admitting chan struct{} // a lock
	checking  sync.Mutex    // held while a reader is sought for one more writer

	dialing chan struct{} // a lock
	writers door
	outlet  *flow // to the seat
}

// seat is whose writers the readers of a node have.
type seat uint8

const (
	noSeat  seat = iota
	ownSeat      // those of this node, while another one has theSeat
	theSeat      // those of all nodes
)

// flow is a link of a fifo.
type flow struct {
	*relay.Link
	to        id.Node // the other node
	over      bool    // it has been told to end
	newWriter bool    // a writer has come since it has last asked
}

func (w *flow) ending() bool { return w.over || w.Ending() }

// New makes the part of the role.
func New(h *iod.Host, r *relay.Relay) iod.Part {
	s := &fifos{host: h, relay: r, table: map[special.File]*fifo{}, holds: map[*hold]bool{},
		running: make(chan struct{})}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.seats, s.readers = names.New(h, "fifo-seat", s.seated), names.New(h, "fifo-readers", s.stays)
	s.recall()
	r.Handle(kind, s.admit)
	r.HandleRestore(kind, s.restore)
	r.HandleSetups(kind, s.restoreSetup)
	relay.HandleRecords(r, kind, s.restoreDoor)
	relay.HandleRecords(r, holdKind, s.restoreHold)
	h.Transport.Handle(methodReader, ics.Unary(s.hearOfReader))
	h.Transport.Handle(methodResume, ics.Unary(s.resume))
	h.Transport.Handle(methodReads, ics.Unary(s.reads))
	h.Transport.Handle(methodFull, ics.Unary(s.full))
	h.Transport.Handle(methodWrites, ics.Unary(s.writes))
	h.API.Handle(special.MethodOpen, special.Serve(s.prepare))
	h.API.Handle(special.MethodHoldFifo, api.With(s.serveHold))
	return iod.Part{Name: "fifos", Run: s.run, InUse: s.hasLeftovers, Volatile: s.hasVolatileLeftovers}
}

func (s *fifos) run(ctx context.Context) error {
	close(s.running)
	<-ctx.Done()
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.wg.Wait()
	return nil
}

// start starts a goroutine that uses a fifo; it is called with mu.
func (s *fifos) start(f *fifo, job func()) {
	if s.ctx.Err() == nil {
		f.users++
		s.wg.Go(func() { defer s.put(f); job() })
	}
}

// get finds or makes one, which is the caller's until put.
func (s *fifos) get(file special.File) *fifo {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.table[file]
	if f == nil {
		f = &fifo{file: file, name: kind, inlets: map[*relay.Link]*flow{}, dialing: make(chan struct{}, 1),
			leftovers: map[id.Node]*leftover{}, admitting: make(chan struct{}, 1)}
		f.readers, f.writers = door{fifos: s, fifo: f}, door{fifos: s, fifo: f}
		s.table[file] = f
	}
	f.users++
	return f
}

func (s *fifos) put(f *fifo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.users--; f.users == 0 && f.seat == noSeat && len(f.writers.openers) == 0 {
		f.readers.record.Drop()
		delete(s.table, f.file)
		if f.charged {
			s.entries.Remove(f.uid)
		}
	}
}

// getFor is get for a user's open. It fails with ENFILE if the fifo is not in use and the user has no share left.
func (s *fifos) getFor(uid uint32, file special.File) (*fifo, error) {
	f := s.get(file)
	charged := s.charge(f, uid)
	s.sweep(!charged)
	if !charged && !s.charge(f, uid) {
		s.put(f)
		return nil, unix.ENFILE
	}
	return f, nil
}

// charge charges a fifo to a user unless it is already charged. It reports false if the user has no share left.
func (s *fifos) charge(f *fifo, uid uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !f.charged && s.entries.Allows(uid, maxFifos) {
		f.charged, f.uid = true, uid
		s.entries.Add(uid)
	}
	return f.charged
}

// prepare makes ready what an open needs.
func (s *fifos) prepare(ctx context.Context, u special.Use) error {
	ctx = iod.ThroughOutages(ctx)
	s.mu.Lock()
	for _, f := range s.table { // its last call is over
		f.readers.remove(u.TID, u.ID)
		f.writers.remove(u.TID, u.ID)
	}
	s.mu.Unlock()
	who, err := proc.IdentityOf(u.TID)
	if err != nil || !permitted(u, who) {
		return err // the kernel refuses
	}
	f, err := s.getFor(who.EUID, u.File)
	if err != nil {
		return err
	}
	defer s.put(f)
	if s.isHeldBy(f, who.PID) {
		return nil
	}
	leave, err := s.enter(ctx, f)
	if err != nil {
		return err
	}
	defer leave()
	s.mu.Lock()
	f.name = u.Name
	s.mu.Unlock()
	if err := s.pruneLeftovers(ctx, f); err != nil {
		return err
	}
	if u.Arg&unix.O_ACCMODE == unix.O_WRONLY {
		return s.prepareWriter(ctx, f, newOpener(u), who)
	}
	if u.Arg&unix.O_ACCMODE == unix.O_RDONLY {
		if moved, err := u.File.Moved(); moved || err != nil {
			return cmp.Or(err, error(unix.EBUSY))
		}
	}
	return s.prepareReader(ctx, f, newOpener(u))
}

// permitted reports whether an open will be: the kernel checks that only afterwards.
func permitted(u special.Use, who sys.Identity) bool {
	if who.Caps&(1<<unix.CAP_DAC_OVERRIDE) != 0 {
		return true
	}
	fd, err := u.File.Locate()
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	mode := [...]uint64{unix.R_OK, unix.W_OK, unix.R_OK | unix.W_OK}[u.Arg&unix.O_ACCMODE%3]
	calls := []sys.Call{{Nr: unix.SYS_FACCESSAT2, Mem: []sys.Memory{{Arg: 1, Data: []byte{0}}},
		Args: [6]uint64{uint64(fd), 0, mode, unix.AT_EACCESS | unix.AT_EMPTY_PATH}}}
	who.PID = 0
	return sys.Deputize(who, calls) == nil && calls[0].Ret == 0
}

// sweep forgets the fifos that nobody uses, from time to time or if forced.
func (s *fifos) sweep(force bool) {
	var all []*fifo
	s.mu.Lock()
	if force || len(s.table) >= s.swept+sweepFifos {
		s.swept = len(s.table)
		for _, f := range s.table {
			f.users++
			f.writers.busy()
			all = append(all, f)
		}
	}
	if s.mu.Unlock(); all == nil {
		return
	}
	s.vacate(all...)
	for _, f := range all {
		s.put(f)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.swept = len(s.table)
}

func (f *fifo) seatFile() string { return filepath.Join(seatDir, url.PathEscape(string(f.file))) }

// seatNote is what is in that file.
type seatNote struct {
	Seat    seat     `json:"seat"`
	Readers []opener `json:"readers"` // that may be blocked in their open: nothing else shows these
	UID     uint32   `json:"uid,omitempty"`
	// Superseded says that the door's record has the readers, and unlike this file omits those that are through.
	Superseded bool `json:"superseded,omitempty"`
}

// note stores a seat.
func (f *fifo) note() error {
	text, err := json.Marshal(seatNote{f.seat, f.readers.openers, f.uid, f.readers.record.Persistent()})
	if err == nil {
		err = os.WriteFile(f.seatFile(), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("record the readers of %s: %w", f.name, err)
	}
	return nil
}

// restore is the relay.Restorer.
func (s *fifos) restore(c relay.Call, dialed bool, restore func(relay.End)) {
	f := s.get(special.File(c.Address))
	defer s.put(f)
	s.mu.Lock()
	f.name = c.Name
	s.mu.Unlock()
	if dialed {
		s.charge(f, c.Who.EUID)
		restore(s.source(f, c.From))
	} else {
		restore(s.sink(f, c.From))
	}
}

// recall takes the seats of an earlier life.
func (s *fifos) recall() {
	err := os.MkdirAll(seatDir, 0o700)
	seats, failed := os.ReadDir(seatDir)
	if err = errors.Join(err, failed); err != nil {
		s.host.Log.Warn("fifos on CFS cannot be read", "op", kind, "err", err)
	}
	for _, entry := range seats {
		file, _ := url.PathUnescape(entry.Name()) // then no fifo has it
		f := s.get(special.File(file))
		text, _ := os.ReadFile(f.seatFile())
		note := seatNote{Seat: theSeat}
		_ = json.Unmarshal(text, &note) // it was killed while it wrote
		if f.seat = note.Seat; !note.Superseded {
			f.readers.openers = note.Readers
		}
		f.charged, f.uid = true, note.UID
		s.entries.Add(f.uid)
		s.put(f)
	}
}
