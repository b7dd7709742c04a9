package rexec

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/inject"
	"ssi/vproc/surrogate"
	"ssi/vproc/usage"
)

// progress is how far a held caller has got: with that and its charge the next role rexecd goes on.
type progress struct {
	Node           id.Node
	Token          [tokenSize]byte
	Received, Sent uint64 // bytes of the stream
	Opened, Placed bool
	Used           usage.Usage // by the command, when it has ended
	Number         uint8       // see caller.number

	Busy   uint8 // how many have taken bytes that they have not passed on yet
	Moving bool  // so has the command

	Window             int32 // these are of credit
	Input, Taken, Base uint64
	Looked             int32 // bytes that were sent, and are still in their pipe
	Wanted, Ended      bool  // the input is
}

// torn reports whether something may have been lost with the daemon that has noted it.
func (p *progress) torn() bool { return p.Busy > 0 || p.Moving }

// goOnFrom makes a new caller one that has got so far.
func (s *caller) goOnFrom(p progress) {
	s.opened.Store(p.Opened)
	s.placed, s.number, s.before = p.Placed, p.Number, p
	s.credit.restore(p)
}

// noteFrame notes that the goroutine of receive has acted on one. Of the last one nothing may be said to have.
func (s *caller) noteFrame(k kind) {
	s.self.note(func(p *progress) {
		if k != kindExit && k != kindError {
			p.Busy--
		}
		p.Node, p.Token, p.Moving = s.o.Node, [tokenSize]byte(s.request.Token), s.moves.end != nil || s.moves.homing
		p.Received, p.Opened, p.Placed = s.link().(lasting).Received(), s.opened.Load(), p.Placed || k == kindPlaced
		p.Window, p.Taken, p.Base = s.credit.counts()
	})
}

// journal is all that outlives this role of a held caller, on its shelf.
type journal struct {
	charge
	record *os.File // in memory: the progress, then the charge as JSON
	pidfd  *os.File
	files  [3]*os.File // the standard streams; /dev/null for those that the command has not
	box    *keeper.Box

	dropped sync.Once

	mu       sync.Mutex // a leaf
	progress progress
}

// journalStore creates journals, and keeps their descriptors where a restarted rexecd finds them.
type journalStore struct {
	shelf *keeper.Shelf // set by Daemon.Serve
}

// newJournal is that of a process that stands still, and is about to become a surrogate.
func (d *journalStore) newJournal(p *inject.Process, c charge, first progress) (*journal, error) {
	j, err := d.openJournal(c, first, func(stream int) (*os.File, error) {
		fd, err := p.File(stream)
		return os.NewFile(uintptr(fd), "of a surrogate"), err
	})
	if err != nil {
		return nil, fmt.Errorf("its surrogate: %w", err)
	}
	return j, nil
}

// openJournal makes one with the streams that open gives.
func (d *journalStore) openJournal(c charge, first progress, open func(stream int) (*os.File, error)) (*journal, error) {
	j := &journal{charge: c, progress: first}
	text, err := json.Marshal(c)
	if err == nil {
		j.record, err = sys.MemoryFile("ssi-caller", 0, append(wire.Append(nil, first), text...))
	}
	pidfd, failed := unix.PidfdOpen(int(c.PID), 0)
	j.pidfd, err = os.NewFile(uintptr(pidfd), "pidfd"), cmp.Or(err, failed)
	for stream, has := range c.Streams {
		if has {
			j.files[stream], failed = open(stream)
		} else {
			j.files[stream], failed = os.OpenFile(os.DevNull, os.O_RDWR, 0)
		}
		err = cmp.Or(err, failed)
	}
	if err == nil {
		j.box, err = d.shelf.Put(j.all()...)
	}
	if err != nil {
		closeAll(j.all()...)
		return nil, err
	}
	return j, nil
}

// closeStream puts /dev/null in the place of one.
func (j *journal) closeStream(shelf *keeper.Shelf, stream int) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return
	}
	_ = j.files[stream].Close()
	j.files[stream] = null
	if box, err := shelf.Put(j.all()...); err == nil {
		j.box.Drop()
		j.box = box
	}
}

func (j *journal) all() []*os.File { return append([]*os.File{j.record, j.pidfd}, j.files[:]...) }

func (j *journal) note(change func(*progress)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.progress)
	_, _ = j.record.WriteAt(wire.Append(nil, j.progress), 0) // it has that page
}

// kill kills its surrogate.
func (j *journal) kill() {
	_ = sys.Control(j.pidfd, func(fd int) error { return unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) })
}

// drop closes its files. If a surrogate is killed while its process comes home, two call it; its box may be that of
// another journal by then.
func (j *journal) drop() {
	j.dropped.Do(func() {
		j.box.Drop()
		closeAll(j.all()...)
	})
}

// inherit goes on with the surrogate of a journal that an earlier role has left, if there is one.
func (d *callerHost) inherit(files []*os.File) {
	j, size := &journal{}, binary.Size(progress{})
	text, err := io.ReadAll(io.NewSectionReader(files[0], 0, maxRequest))
	if err != nil || len(files) != len(j.all()) || len(text) < size || !wire.Decode(text[:size], &j.progress) ||
		json.Unmarshal(text[size:], &j.charge) != nil {
		d.log.Error("the journal of a surrogate is of another version", "op", "rexec", "err", err)
		closeAll(files...)
		return
	}
	j.record, j.pidfd, j.files = files[0], files[1], [3]*os.File(files[2:])
	if j.Heir {
		if j.box, err = d.journals.shelf.Put(files...); err == nil {
			d.tasks.Go(func() { _ = d.forwarders.inheritLink(j, func(work func()) { work() }) }) // else its command is gone
			return
		}
	}
	b := bond{Caller: j.PID}
	err = sys.Control(j.pidfd, func(fd int) (err error) { b.Inode, err = sys.Inode(fd); return err })
	soon(d.ctx, failTime, func() bool { return surrogate.Is(int(j.PID)) || stayed(b) || callerIs(b) == callerGone })
	if err == nil && callerIs(b) != callerGone && surrogate.Is(int(j.PID)) {
		if j.box, err = d.journals.shelf.Put(files...); err != nil {
			d.log.Error("a surrogate is killed", "op", "rexec", "pid", j.PID, "err", err)
			j.kill()
		}
	}
	if j.box == nil {
		closeAll(files...)
		return
	}
	d.hold(j, nil, nil, nil)
}
