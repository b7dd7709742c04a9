package bound

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// thread is a thread in connect(2). It is the note of its attempt's relay.Setup.
type thread struct {
	TID    int
	Call   string // see special.Use
	FD     int
	Cookie uint64 // of its socket; 0 if that is unknown
}

// unconnected reports whether the thread is known to have its socket, and not to have connected it yet.
func (t thread) unconnected() bool {
	fd, err := sys.CopyFile(t.TID, t.FD)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	_, err = unix.Getpeername(fd)
	return err != nil && t.Cookie != 0 && relay.Cookie(fd) == t.Cookie
}

// returned reports whether the thread has left its call.
func (t thread) returned() bool {
	if call := special.Doing(t.TID); call != special.Running {
		return call != t.Call
	}
	return !t.unconnected()
}

// attempt is a connect(2) whose connection the proxy has not accepted yet. The server may already have accepted its
// own, so a call that is reported again, as after a signal or a crash, continues its attempt.
type attempt struct {
	thread
	who     sys.Identity
	refused bool // see caller
	since   time.Time
	busy    bool // prepare is using setup and link
	setup   *relay.Setup
	link    *relay.Link // nil if it is not made yet
}

// dialed reports whether the server may have a connection for the attempt, which must not be busy.
func (a *attempt) dialed() bool { return a.setup.Node != 0 }

func (a *attempt) close() {
	if a.setup.Close(); a.link != nil {
		a.link.Close()
	}
}

// attempts has the attempts for each socket file, oldest first.
type attempts struct {
	mu        sync.Mutex // a leaf
	byFile    map[special.File][]*attempt
	adoptions map[special.File]int // in progress; see block
}

func samePeer(a, b sys.Identity) bool { return a.PID == b.PID && a.EUID == b.EUID && a.EGID == b.EGID }

// begin returns a caller's attempt, which is busy until pause or remove. It returns nil if that is already busy,
// or new attempts are blocked.
func (as *attempts) begin(r *relay.Relay, call relay.Call, t thread, refused bool) *attempt {
	as.mu.Lock()
	defer as.mu.Unlock()
	file := special.File(call.Address)
	for _, a := range as.byFile[file] {
		if t.Cookie != 0 && a.Cookie == t.Cookie && a.refused == refused && samePeer(a.who, call.Who) {
			if a.busy || !a.dialed() && as.adoptions[file] > 0 {
				return nil
			}
			a.thread, a.busy = t, true
			return a
		}
	}
	if as.adoptions[file] > 0 {
		return nil
	}
	a := &attempt{thread: t, who: call.Who, refused: refused, busy: true, setup: r.NewSetup(call)}
	a.setup.Note, _ = json.Marshal(t) // it has only numbers and text
	as.byFile[file] = append(as.byFile[file], a)
	return a
}

// block prevents new attempts for a file until unblock is called.
func (as *attempts) block(file special.File) (unblock func()) {
	as.mu.Lock()
	defer as.mu.Unlock()
	as.adoptions[file]++
	return func() {
		as.mu.Lock()
		defer as.mu.Unlock()
		if as.adoptions[file]--; as.adoptions[file] == 0 {
			delete(as.adoptions, file)
		}
	}
}

// restore adds an attempt of the previous daemon.
func (as *attempts) restore(setup *relay.Setup) {
	a, file := &attempt{who: setup.Call.Who, since: time.Now(), setup: setup}, special.File(setup.Call.Address)
	_ = json.Unmarshal(setup.Note, &a.thread) // else it expires
	as.mu.Lock()
	defer as.mu.Unlock()
	as.byFile[file] = append(as.byFile[file], a)
}

// pause makes an attempt wait for its thread.
func (as *attempts) pause(a *attempt) {
	as.mu.Lock()
	defer as.mu.Unlock()
	a.busy, a.since = false, time.Now()
}

func (as *attempts) pending(file special.File) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	return len(as.byFile[file]) > 0
}

// dialing reports whether an attempt for a file has dialed, or may be doing so.
func (as *attempts) dialing(file special.File) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	return slices.ContainsFunc(as.byFile[file], func(a *attempt) bool { return a.busy || a.dialed() })
}

// idle returns the attempts of a file that are not busy and match, and copies of their threads. Examining a thread
// under the lock could wait for a file server.
func (as *attempts) idle(file special.File, match func(*attempt) bool) (all []*attempt, threads []thread) {
	as.mu.Lock()
	defer as.mu.Unlock()
	for _, a := range as.byFile[file] {
		if !a.busy && match(a) {
			all, threads = append(all, a), append(threads, a.thread)
		}
	}
	return all, threads
}

// remove removes and returns the attempts of a file that match.
func (as *attempts) remove(file special.File, match func(*attempt) bool) (removed []*attempt) {
	as.mu.Lock()
	defer as.mu.Unlock()
	as.byFile[file] = slices.DeleteFunc(as.byFile[file], func(a *attempt) bool {
		is := match(a)
		if is {
			removed = append(removed, a)
		}
		return is
	})
	if len(as.byFile[file]) == 0 {
		delete(as.byFile, file)
	}
	return removed
}

// abandon removes and closes the attempts of a file that match.
func (as *attempts) abandon(file special.File, match func(*attempt) bool) {
	for _, a := range as.remove(file, match) {
		a.close()
	}
}

// take removes and returns the attempt for a connection from a process, or nil. The connection does not identify its
// thread, but the attempts of the threads that have connected are interchangeable.
func (as *attempts) take(file special.File, who sys.Identity) *attempt {
	all, threads := as.idle(file, func(a *attempt) bool { return !a.refused && samePeer(a.who, who) })
	for i, a := range all {
		if (i == len(all)-1 || !threads[i].unconnected()) &&
			as.remove(file, func(b *attempt) bool { return b == a && !b.busy }) != nil {
			return a
		}
	}
	return nil
}

// expire abandons the attempts whose calls have returned without a connection. It calls accept for their files first.
func (as *attempts) expire(accept func(special.File)) {
	as.mu.Lock()
	files := slices.Collect(maps.Keys(as.byFile))
	as.mu.Unlock()
	for _, file := range files {
		as.expireFile(file, time.Now().Add(-idleTime), accept)
	}
}

// expireFile is like expire for the attempts of one file that were paused before a time.
func (as *attempts) expireFile(file special.File, before time.Time, accept func(special.File)) {
	old := func(a *attempt) bool { return !a.busy && a.since.Before(before) }
	all, threads := as.idle(file, old)
	for i, a := range all {
		if threads[i].returned() {
			accept(file)
			as.abandon(file, func(b *attempt) bool { return b == a && old(b) })
		}
	}
}
