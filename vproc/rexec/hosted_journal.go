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

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/surrogate"
)

// restoreProgress initializes a new caller from a journal.
func (c *caller) restoreProgress(p protocol.Progress) {
	c.opened.Store(p.Opened)
	c.placed, c.number, c.before = p.Placed, p.Number, p
	c.credit.Restore(p)
}

// recordFrame records that receive has handled a frame. The final frame stays marked as in progress.
func (c *caller) recordFrame(k protocol.Kind) {
	c.self.record(func(p *protocol.Progress) {
		if k != protocol.KindExit && k != protocol.KindError {
			p.Busy--
		}
		p.Node, p.Token, p.Migrating = c.opts.Node, [protocol.TokenSize]byte(c.request.Token),
			c.migration.end != nil || c.migration.returning
		p.Received, p.Opened, p.Placed = c.link().(resumableLink).Received(), c.opened.Load(), p.Placed ||
			k == protocol.KindPlaced
		p.Window, p.Consumed, p.Base = c.credit.Counts()
	})
}

// journal is the state of a hosted caller that survives a restart of rexecd.
type journal struct {
	departed bool // this rexecd, not an earlier one, migrated the process from here

	protocol.CallerInfo
	memfd *os.File // the Progress, then the CallerInfo as JSON
	pidfd *os.File
	files [3]*os.File // the standard streams; /dev/null for those that the command lacks
	box   *keeper.Box

	dropped sync.Once

	mu       sync.Mutex // leaf lock
	progress protocol.Progress
}

// journalStore creates journals, and keeps their descriptors where a restarted rexecd finds them.
type journalStore struct {
	store *keeper.Shelf // set by Daemon.Serve
}

// createFor creates the journal for a frozen process that is about to become a surrogate.
func (js *journalStore) createFor(p *inject.Process, c protocol.CallerInfo, first protocol.Progress) (*journal,
	error) {
	j, err := js.create(c, first, func(stream int) (*os.File, error) {
		fd, err := p.File(stream)
		return os.NewFile(uintptr(fd), "surrogate stream"), err
	})
	if err != nil {
		return nil, fmt.Errorf("prepare the surrogate: %w", err)
	}
	return j, nil
}

// create creates a journal with the streams that open returns.
func (js *journalStore) create(c protocol.CallerInfo, first protocol.Progress,
	open func(stream int) (*os.File, error)) (*journal, error) {
	j := &journal{CallerInfo: c, progress: first}
	text, err := json.Marshal(c)
	if err == nil {
		j.memfd, err = sys.MemoryFile("ssi-caller", 0, append(wire.Append(nil, first), text...))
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
		j.box, err = js.store.Put(j.all()...)
	}
	if err != nil {
		stdio.CloseAll(j.all()...)
		return nil, err
	}
	return j, nil
}

// closeStream replaces a stream with /dev/null.
func (j *journal) closeStream(store *keeper.Shelf, stream int) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return
	}
	_ = j.files[stream].Close()
	j.files[stream] = null
	if box, err := store.Put(j.all()...); err == nil {
		j.box.Drop()
		j.box = box
	}
}

func (j *journal) all() []*os.File { return append([]*os.File{j.memfd, j.pidfd}, j.files[:]...) }

func (j *journal) record(change func(*protocol.Progress)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.progress)
	_, _ = j.memfd.WriteAt(wire.Append(nil, j.progress), 0) // cannot fail: the page is allocated
}

// kill kills the surrogate.
func (j *journal) kill() {
	_ = sys.Control(j.pidfd, func(fd int) error { return unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) })
}

// drop closes the journal's files, only once. It is called twice if a surrogate is killed while its process returns
// home, and by then the box may belong to another journal.
func (j *journal) drop() {
	j.dropped.Do(func() {
		j.box.Drop()
		stdio.CloseAll(j.all()...)
	})
}

// recoverJournal resumes the caller or output forwarder in a previous rexecd's journal, if it is still needed.
func (ch *callerHost) recoverJournal(files []*os.File) {
	j, size := &journal{}, binary.Size(protocol.Progress{})
	text, err := io.ReadAll(io.NewSectionReader(files[0], 0, protocol.MaxRequest))
	if err != nil || len(files) != len(j.all()) || len(text) < size || !wire.Decode(text[:size], &j.progress) ||
		json.Unmarshal(text[size:], &j.CallerInfo) != nil {
		ch.log.Error("cannot read a surrogate's journal: unsupported format", "op", "rexec", "err", err)
		stdio.CloseAll(files...)
		return
	}
	j.memfd, j.pidfd, j.files = files[0], files[1], [3]*os.File(files[2:])
	if j.Forwarder {
		if j.box, err = ch.journals.store.Put(files...); err == nil {
			// fails only if the command is gone
			ch.tasks.Go(func() { _ = ch.forwarders.start(j, func(work func()) { work() }) })
			return
		}
	}
	b := protocol.Session{Caller: j.PID}
	err = sys.Control(j.pidfd, func(fd int) (err error) { b.Inode, err = sys.Inode(fd); return err })
	poll.Until(ch.ctx, protocol.GraceTimeout, func() bool {
		return surrogate.Is(int(j.PID)) || migrate.NotSurrogate(b) || protocol.CallerState(b) == protocol.CallerGone
	})
	if err == nil && protocol.CallerState(b) != protocol.CallerGone && surrogate.Is(int(j.PID)) {
		if j.box, err = ch.journals.store.Put(files...); err != nil {
			ch.log.Error("cannot host a surrogate's caller; killing the surrogate",
				"op", "rexec", "pid", j.PID, "err", err)
			j.kill()
		}
	}
	if j.box == nil {
		stdio.CloseAll(files...)
		return
	}
	ch.start(j, nil, nil, nil)
}
