package rexec

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// pinsName is the name under which PID 1 keeps each pin.
const pinsName = "pinned-locks"

// pin keeps the open files of a caller whose locks only the kernel knows, until its commands have ended. The locks of
// flock(2) and F_OFD_SETLK therefore survive the caller and the daemons. It is stored as JSON.
type pin struct {
	Caller   protocol.Session // its token is unused
	Commands []pinnedCommand

	files  []*os.File
	record *keeper.Record
	stop   context.CancelFunc
}

type pinnedCommand struct {
	Node  id.Node
	Token lifecycle.Token
}

// pinTable has the pins of this node's callers.
type pinTable struct {
	env   *daemonEnv
	shelf *keeper.Shelf // set by recover

	mu      sync.Mutex
	byInode map[uint64]*pin // by the inode of the caller's pidfd
}

// recover takes over the pins of the previous rexecd.
func (t *pinTable) recover(keep *keeper.Client) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var err error
	t.shelf, err = keep.Records(pinsName, func(record *keeper.Record, data []byte, files []*os.File) {
		if p := (&pin{files: files, record: record}); json.Unmarshal(data, p) == nil {
			t.start(p)
		} else {
			p.close()
		}
	})
	if err != nil {
		t.env.log.Warn("cannot store the locked files of callers", "op", "rexec", "err", err)
	}
}

// add pins files for the command of a session. It takes ownership of them.
func (t *pinTable) add(node id.Node, caller protocol.Session, files []*os.File) error {
	var surplus []*os.File
	defer func() { stdio.CloseAll(surplus...) }() // without the lock, because it may wait for a file server
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.byInode[caller.Inode]
	if p == nil {
		p = &pin{Caller: caller, files: files, record: t.shelf.NewRecord()}
		t.start(p)
	} else {
		surplus = files
	}
	c := pinnedCommand{node, caller.Token}
	if slices.Contains(p.Commands, c) {
		return nil
	}
	p.Commands = append(p.Commands, c)
	return p.store()
}

// start registers p, and releases it when its caller has exited and has no command left. t.mu must be held.
func (t *pinTable) start(p *pin) {
	ctx, stop := context.WithCancel(t.env.ctx)
	t.byInode[p.Caller.Inode], p.stop = p, stop
	t.env.tasks.Go(func() {
		for range retry.Until(ctx, time.Millisecond, killPoll) {
			if protocol.CallerState(p.Caller) != protocol.CallerGone {
				poll.WaitExit(p.Caller.Caller, ctx.Done())
			} else if t.revokeAll(p) {
				t.release(p.Caller.Inode, nil)
			}
		}
	})
}

// revokeAll ends the commands of a caller that has exited, and reports whether they are gone.
func (t *pinTable) revokeAll(p *pin) bool {
	t.mu.Lock()
	commands := slices.Clone(p.Commands)
	t.mu.Unlock()
	return !slices.ContainsFunc(commands, func(c pinnedCommand) bool {
		return t.env.revokeToken(c.Node, c.Token) != lifecycle.Gone
	}) && t.env.revokeEverywhere(p.Caller) == lifecycle.Gone
}

// release records the end of one command of a caller, or of all if token is nil. The last one closes the files.
func (t *pinTable) release(inode uint64, token *lifecycle.Token) {
	t.mu.Lock()
	p := t.byInode[inode]
	if p != nil {
		p.Commands = slices.DeleteFunc(p.Commands, func(c pinnedCommand) bool {
			return token == nil || c.Token == *token
		})
	}
	last := p != nil && len(p.Commands) == 0
	if last {
		delete(t.byInode, inode)
	}
	if t.mu.Unlock(); last {
		p.stop()
		p.close()
	}
}

func (p *pin) store() error {
	var fds []int
	for _, f := range p.files {
		fds = append(fds, int(f.Fd()))
	}
	data, _ := json.Marshal(p) // it has only numbers
	if err := p.record.Store(data, fds...); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}

func (p *pin) close() {
	p.record.Drop()
	stdio.CloseAll(p.files...)
}
