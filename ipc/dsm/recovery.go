package dsm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

// label is the first file of a set on the shelf. That of an object is followed by its file and that of its
// marks; that of a mapping by its userfaultfd.
type label struct {
	Key    Key        `json:",omitzero"`
	Seen   sys.FileID `json:",omitzero"`
	Layout *layout    `json:",omitempty"`
}

// The name of that file is its kind and the serial of the object. That is known even of a label that is torn: a role
// may be killed between two pages of one.
const objectNote, mappingNote = "ssi-object", "ssi-mapping"

func newNote(kind string, serial uint64) (*os.File, error) {
	return sys.MemoryFile(fmt.Sprint(kind, " ", serial), 0, nil)
}

func nameOf(note *os.File) (kind string, serial uint64) {
	link, _ := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", note.Fd())) // then it is of no kind
	_, _ = fmt.Sscanf(link, "/memfd:%s %d", &kind, &serial)
	return kind, serial
}

// write puts it at the start of a file; what follows is not read.
func (l label) write(f *os.File) error {
	text, err := json.Marshal(l)
	if err == nil {
		_, err = f.WriteAt(text, 0)
	}
	return err
}

// create makes an object that nobody has open.
func (s *Service) create(key Key, f File) (*Object, error) {
	const seals = unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_WRITE | unix.F_SEAL_FUTURE_WRITE
	if len(key.Name) > MaxName {
		return nil, unix.ENAMETOOLONG
	}
	if err := sys.Control(f, func(fd int) error {
		var fs unix.Statfs_t
		sealed, err := unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0)
		if cmp.Or(err, unix.Fstatfs(fd, &fs)) != nil || fs.Type != unix.TMPFS_MAGIC || sealed&seals != 0 {
			return fmt.Errorf("the file is sealed, uses huge pages, or is not in memory: %w", unix.EINVAL)
		}
		return nil
	}); err != nil {
		return nil, err
	}
	s.serial++
	l := label{Key: key, Seen: f.Seen}
	note, err1 := newNote(objectNote, s.serial)
	file, err2 := sys.Dup(f.File)
	marks, err3 := sys.MemoryFile("ssi-away", 0, nil)
	set, err := []*os.File{note, file, marks}, cmp.Or(err1, err2, err3, l.write(note))
	var o *Object
	if err == nil {
		o, err = s.objectOf(s.serial, l, set)
	}
	if err == nil {
		o.box, err = s.shelf.Put(set...)
	}
	if err != nil {
		keeper.CloseAll(set)
		return nil, err
	}
	s.all[o], s.objects[key] = true, o
	kick(s.made)
	return o, nil
}

// newObject has no file.
func (s *Service) newObject(serial uint64, key Key) *Object {
	return &Object{Key: key, s: s, serial: serial, fd: -1, changed: make(chan struct{}),
		waiting: map[coherence.Page][]waiter{}, pins: map[coherence.Page]pin{}, updated: map[coherence.Page]bool{},
		transits: map[coherence.Page]*transit{}, visits: map[id.Node]*visit{}, offers: map[id.Node]uint64{}}
}

// objectOf makes one of its set.
func (s *Service) objectOf(serial uint64, l label, set []*os.File) (o *Object, err error) {
	o = s.newObject(serial, l.Key)
	if len(set) < 2 || o.atHome() && len(set) < 3 { // older versions keep marks only at home
		return nil, fmt.Errorf("it has %d files", len(set))
	}
	if o.seen, o.file, o.fd = l.Seen, set[1], int(set[1].Fd()); len(set) > 2 {
		o.marks = set[2]
	}
	o.journal = journal{set[0]}
	o.own, err = identify(fmt.Sprintf("/proc/self/fd/%d", o.fd))
	return o, err
}

// keep has PID 1 keep a mapping as it is now.
func (m *mapping) keep() (err error) {
	if m.note == nil {
		if m.note, err = newNote(mappingNote, m.o.serial); err != nil {
			return err
		}
	}
	if err = (label{Layout: &m.layout}).write(m.note); err == nil && m.box == nil {
		m.box, err = m.o.s.shelf.Put(m.note, m.file)
	}
	return err
}

// heritage is what an earlier life has left, by the serials of the objects. The order of the sets is any.
type heritage map[uint64]*remains

// remains is what is left of one object.
type remains struct {
	object   *Object
	file     *os.File
	marked   []coherence.Page
	mappings *Object // has these until all sets are there, and for good if the object cannot go on
	damage   error
}

// recover takes what an earlier life has left.
func (s *Service) recover() (err error) {
	if s.shelf, err = keeper.NewShelf(); err != nil {
		return err
	}
	const storedEvents = "shared memory events"
	store := func(socket *os.File) error { return s.h.Keep.Put(storedEvents, socket) }
	if s.events, err = openEventLog(keeper.RunDir+"/dsm.event", store); err != nil {
		return err
	}
	left := heritage{}
	err = s.h.Keep.Replace("shared memory", s.shelf, func(set []*os.File) { left.take(s, set) })
	socket, _ := s.h.Keep.Take(storedEvents) // the first daemon finds none
	s.events.replay(left, socket)
	left.resume(s)
	s.events.done()
	_ = socket.Close()
	return cmp.Or(err, s.h.Keep.Drop(storedEvents))
}

// take puts a set on the new shelf.
func (h heritage) take(s *Service, set []*os.File) {
	kind, serial := nameOf(set[0])
	r := h[serial]
	if r == nil {
		r = &remains{mappings: s.newObject(serial, Key{Name: "lost"})}
		h[serial], s.serial = r, max(s.serial, serial)
	}
	var l label
	err := json.NewDecoder(io.NewSectionReader(set[0], 0, math.MaxInt32)).Decode(&l)
	switch {
	case len(set) < 2 || kind != objectNote && kind != mappingNote:
		err = fmt.Errorf("%d files of the kind %q", len(set), kind)
		keeper.CloseAll(set[1:])
	case kind == mappingNote:
		_, unkept := r.mappings.add(set[1], *cmp.Or(l.Layout, &layout{}))
		r.mappings.complain(unkept)
	default:
		if r.file = set[1]; err == nil {
			r.object, err = s.objectOf(serial, l, set)
		}
		if err == nil {
			r.marked, err = r.object.marked()
		}
		if err == nil {
			var unkept error
			r.object.box, unkept = s.shelf.Put(set...)
			r.object.complain(unkept)
			return // the label is its journal
		}
		r.object = nil
		keeper.CloseAll(set[2:])
	}
	r.damage = cmp.Or(r.damage, err)
	_ = set[0].Close()
}

// resume goes on with the objects that are whole, and gives up the others.
func (h heritage) resume(s *Service) {
	for _, r := range h {
		o := r.object
		if o == nil || r.damage != nil {
			r.giveUp()
			o = r.mappings
		} else {
			o.mappings = r.mappings.mappings
		}
		for _, m := range o.mappings {
			m.o = o
		}
		s.all[o] = true
		o.resume(r.marked)
		o.wakeAll() // its faults may have been read
	}
	kick(s.made)
}

// giveUp cuts the file to nothing. So who has it mapped gets SIGBUS, whether that is known or not, and nobody takes
// the holes of pages that were away for zeros.
func (r *remains) giveUp() {
	name, err := r.mappings.Key.Name, cmp.Or(r.damage, errors.New("only mappings are left"))
	if r.file != nil {
		err = errors.Join(err, r.file.Truncate(0))
	}
	if r.object != nil {
		name = r.object.Key.Name
		r.object.forget()
	} else {
		_ = r.file.Close()
	}
	r.mappings.s.h.Log.Error("shared memory is lost: the state left by the previous iod is damaged", "op", "dsm",
		"object", name, "err", err)
}

// resume goes on with an object of an earlier life.
func (o *Object) resume(marked []coherence.Page) {
	if !o.atHome() {
		if o.recoverStay(marked) {
			o.s.objects[o.Key], o.s.inherited[o.Key.Home] = o, true
		} else {
			o.lose(ErrLost)
		}
		return
	}
	from, to := o.journal.shrink()
	shrinking := from != 0 && from == o.length()
	if from != 0 && !shrinking { // the file has been cut, but perhaps not its marks
		memory{o}.Truncate(o.length())
		marked = slices.DeleteFunc(marked, func(p coherence.Page) bool { return p >= coherence.Pages(o.size) })
	}
	for _, p := range marked {
		o.punch(int64(p)*pageSize, pageSize)
	}
	lost := o.recoverVisits(marked)
	for n := range o.visits {
		o.s.inherited[n] = true
	}
	if len(lost) > 0 {
		o.s.h.Log.Warn("pages of shared memory are lost after a restart of iod; accessing them raises SIGBUS",
			"op", "dsm",
			"object", o.Key.Name, "pages", len(lost))
	}
	if o.s.objects[o.Key] = o; len(lost)+len(o.mappings)+len(o.visits) > 0 || shrinking {
		o.direct(lost)
		o.doubt()
	}
	if shrinking { // it ends when all members have returned their pages
		o.resizes = append(o.resizes, new(bool))
		o.home.Resize(to, false)
	}
}

// linkInherited starts to resynchronize the visits of the previous iod. It releases s.mu until the membership is
// known, because every node seems dead before that.
func (s *Service) linkInherited(ctx context.Context) error {
	for len(s.inherited) > 0 {
		_, changed := s.h.Members()
		if _, known := s.h.Session(0); known {
			for n := range s.inherited {
				s.link(n)
			}
		} else if err := s.wait(ctx, changed); err != nil {
			return err
		}
	}
	return nil
}

// settle waits until the other nodes know that this life is a new one, if they may read copies of the last one's.
func (s *Service) settle() {
	defer close(s.settled)
	s.mu.Lock()
	_ = s.linkInherited(s.ctx) // fails only if the service ends
	var links []*link
	if len(s.all) > 0 {
		for _, n := range s.h.Others() {
			links = append(links, s.link(n))
		}
	}
	s.unlock()
	for _, l := range links {
		select {
		case <-l.met:
		case <-l.ctx.Done():
		case <-s.ctx.Done():
		}
	}
}
