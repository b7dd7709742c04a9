package rexec

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"os"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/surrogate"
)

// The names under which PID 1 keeps the two sets of each journal.
const callersName, callerStatesName = "callers", "callers.states"

// recoverCallers resumes the callers and output forwarders of the previous rexecd.
func (ch *callerHost) recoverCallers(keep *keeper.Client) (err error) {
	js := ch.journals
	if js.store, err = keeper.NewShelf(); err != nil {
		return err
	}
	if js.states, err = keeper.NewShelf(); err != nil {
		return err
	}
	ch.forwarded = forwardedLinks(keep)
	js.recovered = make(chan struct{})
	defer close(js.recovered)
	found := recoveredLinks{unfinished: map[[protocol.TokenSize]byte]bool{}}
	defer ch.resumeForwarders(&found)
	states := map[uint64][]*os.File{} // by the inode of journal.memfd
	err = errors.Join(
		keep.EachSet(callerStatesName, func(set []*os.File) {
			states[inodeOf(set[0])] = set[1:]
			_ = set[0].Close()
		}),
		keep.Replace(callersName, js.store, func(set []*os.File) {
			key := inodeOf(set[0])
			ch.recoverJournal(set, states[key], &found)
			delete(states, key)
		}),
		keep.PutShelf(callerStatesName, js.states))
	for _, unused := range states {
		stdio.CloseAll(unused...)
	}
	if err != nil {
		ch.log.Warn("cannot store caller journals; local users' commands will not survive a rexecd crash",
			"op", "rexec", "err", err)
	}
	return nil
}

// recoveredLinks is what recoverJournal leaves for resumeForwarders.
type recoveredLinks struct {
	forwarders []*journal
	unfinished map[[protocol.TokenSize]byte]bool // the tokens of the callers that had not finished
}

// resumeForwarders runs after all callers are recovered, because forwarders pass child events to them. The forwarder
// of a command that has exited does nothing until the caller has finished. Before that, the caller starts a new one.
func (ch *callerHost) resumeForwarders(found *recoveredLinks) {
	for _, j := range found.forwarders {
		if !j.Migrated && found.unfinished[j.state.Progress().Token] {
			j.drop()
		} else {
			ch.tasks.Go(func() { ch.forwarders.resume(j) })
		}
	}
}

// inodeOf returns the inode number of a memory file or pidfd, for which fstat(2) cannot fail.
func inodeOf(f *os.File) (inode uint64) {
	_ = sys.Control(f, func(fd int) (err error) { inode, err = sys.Inode(fd); return err })
	return inode
}

// recoverJournal resumes the caller in a journal, if it is still needed. state may be nil.
func (ch *callerHost) recoverJournal(files, state []*os.File, found *recoveredLinks) {
	var p protocol.Progress
	j, size := &journal{}, binary.Size(p)
	text, err := io.ReadAll(io.NewSectionReader(files[0], 0, protocol.MaxRequest))
	if err != nil || len(files) != len(j.all()) || len(text) < size || !wire.Decode(text[:size], &p) ||
		json.Unmarshal(text[size:], &j.CallerInfo) != nil {
		ch.log.Error("cannot read a surrogate's journal: unsupported format", "op", "rexec", "err", err)
		stdio.CloseAll(append(files, state...)...)
		return
	}
	j.memfd, j.pidfd, j.files = files[0], files[1], [3]*os.File(files[2:])
	if !j.Forwarder && !ch.hasSurrogate(j) {
		stdio.CloseAll(append(files, state...)...)
		return
	}
	switch err := ch.journals.keep(j, p, state); {
	case err != nil:
		ch.log.Error("cannot host a surrogate's caller; killing the surrogate",
			"op", "rexec", "pid", j.PID, "err", err)
		if !j.Forwarder {
			j.kill()
		}
		stdio.CloseAll(files...)
	case j.Forwarder:
		found.forwarders = append(found.forwarders, j)
	default:
		_, finished := j.state.Finished()
		found.unfinished[j.state.Progress().Token] = !finished
		ch.start(j, nil)
	}
}

// hasSurrogate reports whether the process of a journal is a surrogate. It may just be executing that program.
func (ch *callerHost) hasSurrogate(j *journal) bool {
	b := protocol.Session{Caller: j.PID, Inode: inodeOf(j.pidfd)}
	poll.Until(ch.ctx, protocol.GraceTimeout, func() bool {
		return surrogate.Is(int(j.PID)) || migrate.NotSurrogate(b) || protocol.CallerState(b) == protocol.CallerGone
	})
	return protocol.CallerState(b) != protocol.CallerGone && surrogate.Is(int(j.PID))
}
