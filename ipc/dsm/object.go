package dsm

import (
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/futex"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

// Object is shared memory. Its methods are safe for concurrent use.
type Object struct {
	Key Key

	s       *Service
	serial  uint64
	file    *os.File
	fd      int
	own     identity
	seen    sys.FileID
	marks   *os.File // see markAway
	journal journal
	box     *keeper.Box

	refs    int
	changed chan struct{}
	party   coherence.Party // home or member; nil: it is native, being joined, or has failed
	home    *coherence.Home
	member  *coherence.Member
	noted   bool // see that message
	failed  error
	leases  int
	size    uint64 // with a party

	mappings      []*mapping
	waiting       map[coherence.Page][]waiter
	pins          map[coherence.Page]pin
	updated       map[coherence.Page]bool // see fault.learn
	resizes       []*bool                 // that are under way: whether each is done
	evicting      []coherence.Page
	drops, looked int // how often a page has left; of these, after which the futexes were looked at
	transits      map[coherence.Page]*transit
	stay          stay
	counts

	// At home.
	visits                  map[id.Node]*visit
	offers                  map[id.Node]uint64 // the token in the last Join of each node
	registering, registered bool               // its processes
	unregistered            error              // why that has failed
	guarded                 bool               // see guard
	joins                   []id.Node          // that wait for it
	holds                   int                // keep it from becoming native
	used                    time.Time
	untraced                time.Time // when checkUntraced last succeeded
	contended               time.Time // when a thread was last seen waiting for a robust mutex in it
}

// waiter is called, under the lock, when the request for its page is answered.
type waiter func(ok bool)

func (o *Object) atHome() bool { return o.Key.Home == o.s.h.Self }

func (o *Object) native() bool { return o.atHome() && o.home == nil }

// File is that of this node, while the object is open.
func (o *Object) File() *os.File { return o.file }

// State is what State tells.
type State struct {
	Native  bool      // the file may be used as any other
	Lost    bool      // some or all of its pages are
	Used    bool      // here, by a mapping that is registered or a process that moves
	Members []id.Node // at home: the other nodes that take part
}

// State is that of the moment.
func (o *Object) State() State {
	o.s.mu.Lock()
	defer o.s.unlock()
	o.prune()
	st := State{Native: o.native(), Lost: o.failed != nil, Used: len(o.mappings)+o.leases > 0}
	if o.home != nil {
		st.Lost, st.Members = o.home.Lost() > 0, append(o.home.Members(), o.joins...)
	}
	return st
}

// Close gives up what Share, Join, Find or Objects has returned. Mappings go on. A node that has neither leaves.
func (o *Object) Close() {
	o.s.mu.Lock()
	defer o.s.unlock()
	o.release()
}

func (o *Object) release() {
	o.refs--
	o.tidy()
}

// announce tells await.
func (o *Object) announce() {
	close(o.changed)
	o.changed = make(chan struct{})
}

// await waits until something is so, without the lock meanwhile.
func (o *Object) await(ctx context.Context, done func() bool) error {
	for !done() {
		if o.failed != nil {
			return o.failed
		}
		if err := o.s.wait(ctx, o.changed); err != nil {
			return err
		}
	}
	return nil
}

// wait is without the lock.
func (s *Service) wait(ctx context.Context, c <-chan struct{}) error {
	s.unlock()
	defer s.mu.Lock()
	select {
	case <-c:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Size is its bytes.
func (o *Object) Size() int64 {
	o.s.mu.Lock()
	defer o.s.unlock()
	return int64(o.length())
}

func (o *Object) length() uint64 {
	var st unix.Stat_t
	if o.party != nil || unix.Fstat(o.fd, &st) != nil {
		return o.size
	}
	return uint64(st.Size)
}

// Resize is ftruncate(2) on all nodes. Only the home may call it.
func (o *Object) Resize(ctx context.Context, size int64) error { return o.resize(ctx, size, false) }

// Grow is Resize, unless it has more bytes.
func (o *Object) Grow(ctx context.Context, size int64) error { return o.resize(ctx, size, true) }

func (o *Object) resize(ctx context.Context, size int64, grow bool) error {
	o.s.mu.Lock()
	defer o.s.unlock()
	switch {
	case size < 0:
		return unix.EINVAL
	case o.failed != nil:
		return o.failed
	case grow && uint64(size) <= o.length():
		return nil
	case !o.atHome(): // a restart of iod could lose the request
		return unix.EINVAL
	case o.native():
		return o.file.Truncate(size)
	}
	done := false
	o.resizes = append(o.resizes, &done)
	o.party.Resize(uint64(size), grow)
	return o.await(ctx, func() bool { return done })
}

// ReadAt is that of io.ReaderAt. Each page is read at one moment.
func (o *Object) ReadAt(ctx context.Context, b []byte, at int64) (int, error) {
	if at < 0 {
		return 0, unix.EINVAL
	}
	n, err := o.transfer(ctx, b[:max(min(int64(len(b)), o.Size()-at), 0)], at, coherence.Read, unix.Pread)
	if err == nil && n < len(b) {
		err = io.EOF
	}
	return n, err
}

// WriteAt is that of io.WriterAt, and makes it grow. Each page is written at one moment.
func (o *Object) WriteAt(ctx context.Context, b []byte, at int64) (int, error) {
	switch {
	case at < 0:
		return 0, unix.EINVAL
	case at > math.MaxInt64-int64(len(b)):
		return 0, unix.EFBIG
	case len(b) == 0:
		return 0, nil
	}
	if err := o.Grow(ctx, at+int64(len(b))); err != nil {
		return 0, err
	}
	return o.transfer(ctx, b, at, coherence.Write, func(fd int, b []byte, at int64) (int, error) {
		within := b[:max(min(int64(len(b)), int64(o.length())-at), 0)] // the rest has been cut off since
		if n, err := unix.Pwrite(fd, within, at); n < len(within) {
			return n, err
		}
		return len(b), nil
	})
}

// transfer calls move for the part of b in each page, while this node has that.
func (o *Object) transfer(ctx context.Context, b []byte, at int64, need coherence.Access,
	move func(fd int, b []byte, at int64) (int, error)) (done int, err error) {
	for done < len(b) {
		from, n := at+int64(done), 0
		part := b[done:min(len(b), done+int(pageSize-from%pageSize))]
		ahead := coherence.Pages(uint64(len(b) - done - len(part)))
		if failed := o.with(ctx, coherence.Page(from/pageSize), min(ahead, maxAhead), need, func() {
			n, err = move(o.fd, part, from)
		}); failed != nil {
			return done, fmt.Errorf("%s at %d: %w", o.Key, from, failed)
		}
		if done += max(n, 0); n < len(part) {
			break
		}
	}
	return done, err
}

// with calls use, under the lock, as soon as this node has a page. It asks for some of the next ones, too.
func (o *Object) with(ctx context.Context, p, ahead coherence.Page, need coherence.Access, use func()) (err error) {
	o.s.mu.Lock()
	defer o.s.unlock()
	if err := o.s.wait(ctx, o.s.settled); err != nil {
		return err
	}
	over := false
	defer func() { over = true }()
	try := func() {
		if !over && (o.native() || o.party != nil && o.party.Access(p) >= need) {
			over = true
			use()
		}
	}
	for try(); !over && err == nil; try() {
		if o.failed != nil {
			return o.failed
		}
		answer := make(chan struct{})
		var refusal error
		o.want(p, need, func(ok bool) {
			if try(); !ok {
				refusal = ErrLost
			}
			close(answer)
		})
		o.askAhead(p+1, p+1+ahead, need)
		if err = o.s.wait(ctx, answer); err == nil {
			err = refusal
		}
	}
	return err
}

func (o *Object) want(p coherence.Page, need coherence.Access, w waiter) {
	o.waiting[p] = append(o.waiting[p], w)
	o.party.Want(p, need)
}

func (o *Object) askAhead(first, end coherence.Page, need coherence.Access) {
	for p := first; p < min(end, coherence.Pages(o.size)); p++ {
		if o.party.Access(p) < need {
			o.party.Want(p, need)
		}
	}
}

func (o *Object) send(to id.Node, m coherence.Message) { o.s.link(to).send(o.Key.Name, m) }

// admit lets a node join, once the processes here are registered.
func (o *Object) admit(n id.Node) {
	if o.used = time.Now(); o.registered {
		o.beginVisit(n)
		o.home.Receive(n, coherence.Message{Kind: coherence.Join})
		return
	}
	o.joins = append(o.joins, n)
	o.complain(o.journal.setStamp(nodeStampAt(n), joining()))
	o.begin()
	o.send(n, coherence.Message{Kind: noted, N: o.size})
}

// begin has the processes at home registered, unless that is under way.
func (o *Object) begin() {
	if o.registering {
		return
	}
	if o.home == nil {
		o.direct(nil)
	}
	o.registering = true
	o.s.start(func() {
		err := o.registerAll()
		o.s.mu.Lock()
		defer o.s.unlock()
		if o.s.ctx.Err() == nil {
			o.endRegistration(err)
		}
	})
}

// endRegistration answers the nodes that have waited for registerAll.
func (o *Object) endRegistration(err error) {
	answer := coherence.Message{Kind: refused, N: uint64(unix.EBUSY)}
	if err != nil {
		o.s.h.Log.Warn("memory cannot be shared with other nodes", "op", "dsm", "object", o.Key.Name, "err", err)
	}
	o.registering, o.registered, o.unregistered, o.used = false, err == nil, err, time.Now()
	for _, n := range o.joins {
		if !o.registered || o.offers[n] == 0 { // otherwise beginVisit replaces the stamp
			o.complain(o.journal.setStamp(nodeStampAt(n), stamp{}))
		}
		if o.registered {
			o.admit(n)
		} else {
			o.send(n, answer)
		}
	}
	o.joins = nil
	for n, v := range o.visits {
		if v.waiting && o.registered {
			o.resumeVisit(n)
		} else if v.waiting {
			o.expel(n)
			o.send(n, coherence.Message{Kind: unknownVisit, N: v.token})
		}
	}
	o.announce()
}

// direct gives a native object a directory.
func (o *Object) direct(lost []coherence.Page) {
	o.size = o.length()
	o.home = o.newDirectory(lost)
	o.party = o.home
	kick(o.s.made)
}

// expel takes a dead node out.
func (o *Object) expel(n id.Node) {
	o.endVisit(n)
	o.remove(n)
}

// remove takes a node out of the directory. The pages that it may write are lost.
func (o *Object) remove(n id.Node) {
	before := o.home.Lost()
	o.joins = slices.DeleteFunc(o.joins, func(m id.Node) bool { return m == n })
	if o.home.Down(n); o.home.Lost() > before {
		o.s.h.Log.Warn("pages of shared memory are lost with a node; accessing them raises SIGBUS", "op", "dsm",
			"object", o.Key.Name, "with", n, "pages", o.home.Lost()-before)
	}
}

// lose ends an object of another node. Its mappings stay registered, and get no page any more.
func (o *Object) lose(why error) {
	if o.s.objects[o.Key] == o {
		delete(o.s.objects, o.Key)
	}
	o.party, o.member, o.failed = nil, nil, why
	o.stay = stay{}
	_ = o.saveStay() // fails only if none was saved
	o.punch(0, math.MaxInt64)
	for p := range o.waiting {
		memory{o}.Arrived(p, false)
	}
	o.wakeAll()
	o.doubt()
	o.announce()
}

// wakeAll has the faults come again that were left unanswered.
func (o *Object) wakeAll() {
	for _, m := range o.mappings {
		_ = m.uffd.WakeAll() // it has ended
	}
}

// tidy does what is due when an object is used less.
func (o *Object) tidy() {
	if o.stay.returning {
		o.returnPages()
	}
	if o.stay.suspended || o.registering || o.holds > 0 || !o.s.all[o] {
		return
	}
	if o.home != nil && o.home.Alone() && o.looked == o.drops && time.Since(o.used) > lingerTime &&
		time.Since(o.contended) > futex.WatchTime {
		for len(o.mappings) > 0 {
			o.mappings[0].close()
		}
		o.party, o.home, o.registered = nil, nil, false
		clear(o.pins)
		o.unguard()
	}
	if o.refs > 0 || len(o.mappings) > 0 {
		o.evicting = nil
		return
	}
	var st unix.Stat_t
	switch {
	case o.native(), o.failed != nil, o.member != nil && o.evict():
		o.forget()
	case o.home != nil && len(o.home.Members()) == 0 && unix.Fstat(o.fd, &st) == nil && st.Nlink == 0:
		o.forget() // while it has a name, it must be remembered which pages are lost
	}
}

// evict returns some pages to the home, and reports whether this node has left.
func (o *Object) evict() bool {
	if len(o.evicting) == 0 {
		o.evicting = o.member.Has()
	}
	l := o.s.link(o.Key.Home)
	for ; len(o.evicting) > 0 && len(l.queue) < maxQueued; o.evicting = o.evicting[1:] {
		o.member.Evict(o.evicting[0])
	}
	if len(o.evicting) > 0 {
		l.blocked[o] = true
	} else if len(o.transits) > 0 && !l.blocked[o] {
		l.blocked[o] = true
		o.send(o.Key.Home, coherence.Message{Kind: acknowledge})
	}
	return len(o.resizes)+len(o.transits) == 0 && o.member.Leave()
}

func (o *Object) forget() {
	o.unguard()
	if o.s.objects[o.Key] == o {
		delete(o.s.objects, o.Key)
	}
	delete(o.s.all, o)
	delete(o.s.stalled, o)
	o.party, o.home, o.member, o.failed = nil, nil, nil, os.ErrClosed
	if o.box != nil {
		o.box.Drop()
	}
	clear(o.transits)
	_, _, _ = o.file.Close(), o.marks.Close(), o.journal.Close()
}
