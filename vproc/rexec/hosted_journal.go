package rexec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/surrogate"
)

// restoreProgress initializes a new caller from a journal.
func (c *caller) restoreProgress(p protocol.Progress) {
	c.opened.Store(p.Opened)
	c.placed, c.number = p.Placed, p.Number
	c.credit.Restore(p)
}

// recordFrame records that receive has handled a frame.
func (c *caller) recordFrame(k protocol.Kind) {
	c.saved.Handled(func(p *protocol.Progress) {
		p.Node, p.Token, p.Opened = c.opts.Node, [protocol.TokenSize]byte(c.request.Token), c.opened.Load()
		p.Migrating = false
		p.Placed, p.Wanted = p.Placed || k == protocol.KindPlaced, p.Wanted || k == protocol.KindWanted
		p.Window, p.Consumed, p.Base = c.credit.Counts()
	})
}

// journal is the state of a hosted caller that survives a restart of rexecd. It has two sets of stored files, because
// release e6d5524d must be able to read the first.
type journal struct {
	departed bool // this rexecd, not an earlier one, migrated the process from here
	// handoff is set if this rexecd is turning a caller into the surrogate.
	handoff *surrogate.Handoff

	protocol.CallerInfo
	memfd *os.File // a summary of state, then the CallerInfo as JSON
	pidfd *os.File
	files [3]*os.File // the standard streams; /dev/null for those that the command lacks
	box   *keeper.Box

	state    *persist.Caller
	opening  *api.ExecRequest // nil unless the caller started its command
	stateBox *keeper.Box      // has memfd, as a key, and the files of state

	dropped sync.Once
}

// journalStore creates journals, and keeps their descriptors where a restarted rexecd finds them.
type journalStore struct {
	store, states *keeper.Shelf // set by recoverCallers
	recovered     chan struct{} // closed when that returns
	calls         sync.RWMutex  // see persist.CallerConfig
}

// createFor creates the journal for a frozen process that is about to become a surrogate.
func (js *journalStore) createFor(p *inject.Process, c protocol.CallerInfo, opening *api.ExecRequest,
	first protocol.Progress) (*journal, error) {
	j, err := js.create(c, opening, first, func(stream int) (*os.File, error) {
		fd, err := p.File(stream)
		return os.NewFile(uintptr(fd), "surrogate stream"), err
	})
	if err != nil {
		return nil, fmt.Errorf("prepare the surrogate: %w", err)
	}
	return j, nil
}

// create creates a journal with the streams that open returns.
func (js *journalStore) create(c protocol.CallerInfo, opening *api.ExecRequest, first protocol.Progress,
	open func(stream int) (*os.File, error)) (*journal, error) {
	j := &journal{CallerInfo: c, opening: opening}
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
			j.files[stream], failed = openNull()
		}
		err = cmp.Or(err, failed)
	}
	if err == nil {
		err = js.keep(j, first, nil)
	}
	if err != nil {
		stdio.CloseAll(j.all()...)
		return nil, err
	}
	return j, nil
}

// keep gives a journal its state and stores its files. The state comes from a previous rexecd's files if they are
// usable, and otherwise starts at p.
func (js *journalStore) keep(j *journal, p protocol.Progress, state []*os.File) (err error) {
	config := persist.CallerConfig{Calls: &js.calls,
		Publish: func(p protocol.Progress) {
			_, _ = j.memfd.WriteAt(wire.Append(nil, p), 0) // cannot fail: the page is allocated
		},
		Store: func(files []*os.File) (err error) {
			if files = append([]*os.File{j.memfd}, files...); j.stateBox != nil {
				return j.stateBox.Replace(files...)
			}
			j.stateBox, err = js.states.Put(files...)
			return err
		}}
	var request []byte
	if len(state) > 0 {
		j.state, request, _ = persist.OpenCaller(config, state, p) // p is torn if it is not sufficient
	}
	if j.state != nil {
		_ = json.Unmarshal(request, &j.opening) // without it, a command that has not started fails
	} else if request, err = json.Marshal(j.opening); err == nil {
		j.state, err = persist.CreateCaller(config, p, request)
	}
	if err != nil {
		return err
	}
	if j.box, err = js.store.Put(j.all()...); err != nil {
		j.state.Close()
		j.stateBox.Drop()
	}
	return err
}

// closeStreams replaces streams with /dev/null. If that fails, they stay open until the journal is dropped.
func (j *journal) closeStreams(streams ...int) {
	for _, stream := range streams {
		if null, err := openNull(); err == nil {
			j.state.Release(j.files[stream])
			_, j.files[stream] = j.files[stream].Close(), null
		}
	}
	_ = j.box.Replace(j.all()...)
}

// openNull opens /dev/null. Unlike os.Open, it does not try to add the file to the poller.
func openNull() (*os.File, error) {
	fd, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: os.DevNull, Err: err}
	}
	return os.NewFile(uintptr(fd), os.DevNull), nil
}

func (j *journal) all() []*os.File { return append([]*os.File{j.memfd, j.pidfd}, j.files[:]...) }

func (j *journal) record(change func(*protocol.Progress)) { j.state.Record(change) }

// kill kills the surrogate.
func (j *journal) kill() {
	_ = sys.Control(j.pidfd, func(fd int) error { return unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) })
}

// drop closes the journal's files, only once. It is called twice if a surrogate is killed while its process returns
// home, and by then the box may belong to another journal.
func (j *journal) drop() {
	j.dropped.Do(func() {
		j.box.Drop()
		j.state.Close()
		j.stateBox.Drop()
		stdio.CloseAll(j.all()...)
	})
}
