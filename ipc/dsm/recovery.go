package dsm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

// label is the first file of a set on the shelf. That of an object is followed by its file and, at home, by that of
// the pages that are away; that of a mapping by its userfaultfd.
type label struct {
	Serial uint64     `json:",omitempty"`
	Key    Key        `json:",omitzero"`
	Seen   sys.FileID `json:",omitzero"`
	Layout *layout    `json:",omitempty"`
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
			return fmt.Errorf("it is sealed, or has huge pages, or is not in memory: %w", unix.EINVAL)
		}
		return nil
	}); err != nil {
		return nil, err
	}
	l := label{Serial: s.serial + 1, Key: key, Seen: f.Seen}
	note, err1 := sys.MemoryFile("ssi-note", 0, nil)
	file, err2 := sys.Dup(f.File)
	set, err := []*os.File{note, file}, cmp.Or(err1, err2, l.write(note))
	if key.Home == s.h.Self && err == nil {
		var away *os.File
		away, err = sys.MemoryFile("ssi-away", 0, nil)
		set = append(set, away)
	}
	var o *Object
	if err == nil {
		o, err = s.enter(l, set)
	}
	if err != nil {
		keeper.CloseAll(set)
		return nil, err
	}
	s.objects[key] = o
	return o, nil
}

// enter makes an object of its set.
func (s *Service) enter(l label, set []*os.File) (o *Object, err error) {
	o = &Object{Key: l.Key, s: s, serial: l.Serial, seen: l.Seen, file: set[1], fd: int(set[1].Fd()),
		changed: make(chan struct{}), waiting: map[coherence.Page][]waiter{}, pins: map[coherence.Page]pin{}}
	if len(set) > 2 {
		o.away = set[2]
	}
	if o.own, err = identify(fmt.Sprintf("/proc/self/fd/%d", o.fd)); err != nil {
		return nil, err
	}
	if o.box, err = s.shelf.Put(set...); err != nil {
		return nil, err
	}
	_ = set[0].Close()
	s.all[o], s.serial = true, max(s.serial, l.Serial)
	kick(s.made)
	return o, nil
}

// keep has PID 1 keep a mapping as it is now.
func (m *mapping) keep() (err error) {
	if m.note == nil {
		if m.note, err = sys.MemoryFile("ssi-note", 0, nil); err != nil {
			return err
		}
	}
	if err = (label{Layout: &m.layout}).write(m.note); err == nil && m.box == nil {
		m.box, err = m.o.s.shelf.Put(m.note, m.file)
	}
	return err
}

// recover takes what an earlier life has left. It is as if all other nodes had died.
func (s *Service) recover() (err error) {
	if s.shelf, err = keeper.NewShelf(); err != nil {
		return err
	}
	// The order of the sets is any, so a mapping may come before its object.
	objects, orphans := map[uint64]*Object{}, &Object{s: s}
	err = s.h.Keep.Replace("shared memory", s.shelf, func(set []*os.File) {
		var l label
		err := json.NewDecoder(io.NewSectionReader(set[0], 0, math.MaxInt32)).Decode(&l)
		if err == nil && l.Layout == nil {
			objects[l.Serial], err = s.enter(l, set)
		} else if err == nil {
			orphans.serial = l.Layout.Object
			_, err = orphans.add(set[1], *l.Layout)
			_ = set[0].Close()
		}
		if err != nil { // to go on would close the old shelf
			panic(fmt.Errorf("shared memory of the earlier life: %w", err))
		}
	})
	for _, m := range orphans.mappings {
		m.o = objects[m.Object]
		m.o.mappings = append(m.o.mappings, m)
	}
	for o := range s.all {
		err = cmp.Or(err, o.resume())
		o.wakeAll() // its faults may have been read
	}
	return err
}

// resume goes on with an object of an earlier life.
func (o *Object) resume() error {
	if !o.atHome() {
		o.lose(ErrLost)
		return nil
	}
	var lost []coherence.Page
	marks := make([]byte, pageSize)
	for at := int64(0); ; at += pageSize {
		var err error
		if at, err = o.away.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			break
		}
		n, failed := o.away.ReadAt(marks, at)
		if n == 0 {
			return cmp.Or(err, failed)
		}
		for i, away := range marks[:n] {
			if p := at + int64(i); away != 0 {
				lost = append(lost, coherence.Page(p))
				o.punch(p*pageSize, pageSize)
			}
		}
	}
	if len(lost) > 0 {
		o.s.h.Log.Warn("pages of shared memory are lost with the role iod: who touches them gets SIGBUS", "op", "dsm",
			"object", o.Key.Name, "pages", len(lost))
	}
	if o.s.objects[o.Key] = o; len(lost)+len(o.mappings) > 0 {
		o.direct(lost)
		o.doubt()
	}
	return nil
}

// settle waits until the other nodes know that this life is a new one, if they may read copies of the last one's.
func (s *Service) settle() {
	defer close(s.settled)
	s.mu.Lock()
	var links []*link
	if len(s.objects) > 0 {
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
