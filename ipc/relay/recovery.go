package relay

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

// The names of the journals in PID 1's descriptor store: those of Relay and of Migrations.
const storedLinks, storedMigratedLinks = "relayed links", "migrated links"

// Restorer provides the functions of an End for a link that an earlier daemon had with node c.From. It must call
// restore once.
type Restorer func(c Call, dialed bool, restore func(End))

// HandleRestore sets the Restorer of a kind, before Recover. A kind needs one if its Ends have functions. Without
// one, its datagram links are not resumable, because they occupy a name.
func (r *Relay) HandleRestore(kind string, restorer Restorer) { r.restorers[kind] = restorer }

// storesLinks reports whether new links can be resumable. An older PID 1 may roll back to a daemon that would neither
// serve nor close them.
func (r *Relay) storesLinks() bool { return r.shelf != nil && !r.host.Keep.OlderInit() }

// newJournal creates the journal of a link.
func (l *Link) newJournal(e End) (*journal.Journal, error) {
	description, err := proto.Marshal(&relaypb.Description{Request: l.request(), Answer: l.answer(nil),
		Node: uint32(l.node()), Dialed: l.dialed, Shared: e.Shared})
	if err != nil {
		return nil, err
	}
	var j *journal.Journal
	switch {
	case l.call.Type == unix.SOCK_STREAM && !l.relay.migrates:
		j, err = l.relay.journals.Create(description, chunk)
	case l.call.Type == unix.SOCK_STREAM || l.call.Type == 0:
		j, err = journal.Create(description, chunk)
	default:
		j, err = journal.Create(description, maxDatagram)
	}
	if err != nil {
		return nil, err
	}
	j.Advance(func(in *journal.Inbound) { in.Sender = unix.Ucred{Uid: nobody, Gid: nobody} })
	if l.relay.migrates {
		j.SetPeer(l.node(), l.far.Load().moves)
	}
	if l.call.Type == 0 {
		if err := j.AddStage(isSource(e.FD), l.call.Packets); err != nil {
			j.Close()
			return nil, err
		}
	}
	return j, nil
}

// store creates the journal of a link and puts it in the descriptor store.
func (l *Link) store(e End) error {
	j, err := l.newJournal(e)
	var pending Leftover
	if err == nil && e.Pending != nil {
		pending = *e.Pending
		err = j.SetPending(pending.Data)
	}
	if err == nil {
		err = j.Store(l.relay.shelf, journal.Files{End: e.FD, Kept: -1}, pending.journal)
	}
	if err != nil {
		j.Close()
		return err
	}
	l.journal = j
	return nil
}

// unstore removes the link's end from the descriptor store before that end is closed; see journal.Release.
func (l *Link) unstore(kept int) {
	if l.journal == nil {
		return
	}
	if err := l.journal.Release(kept); err != nil {
		l.warnUnstored(err)
	}
}

// warnUnstored logs the first descriptor of a link that could not be stored.
func (l *Link) warnUnstored(err error) {
	if l.unstored.Swap(true) {
		return
	}
	l.relay.host.Log.Warn("a descriptor would not survive a crash of this daemon", "op", "relay", "name", l.call.Name,
		"err", err)
}

// Recover takes over the links of the previous daemon. It must be called before the daemon serves.
func (r *Relay) Recover() error { return errors.Join(r.recoverLinks(storedLinks), r.recoverRecords()) }

// recoverLinks takes over the links that are stored under a name.
func (r *Relay) recoverLinks(name string) (err error) {
	if r.shelf, err = keeper.NewShelf(); err != nil {
		return err
	}
	var leftovers, links []func()
	var attachments [][]*os.File
	err = r.host.Keep.EachSet(name, func(set []*os.File) {
		if len(set) == attachmentSize {
			attachments = append(attachments, set)
			return
		}
		s, err := r.load(set)
		if err != nil {
			s.link.journal.Close()
			usock.CloseAll([]int{s.files.End, s.files.Kept})
			r.host.Log.Warn("a connection between nodes is lost", "op", "relay", "name", s.link.call.Name, "err", err)
		} else if ended, _ := s.link.journal.Ended(); ended {
			leftovers = append(leftovers, s.restore)
		} else {
			links = append(links, s.restore)
		}
	})
	for _, restore := range append(leftovers, links...) { // a link may supersede a leftover
		restore()
	}
	for _, set := range attachments {
		err = errors.Join(err, r.reattach(set))
	}
	return errors.Join(err, r.host.Keep.PutShelf(name, r.shelf))
}

// stored is a link that was found in the descriptor store.
type stored struct {
	link             *Link
	files            journal.Files
	shared           bool
	pending, spilled [][]byte
}

// load reads a set of stored files, and stores them again. After an error, the caller closes the result.
func (r *Relay) load(set []*os.File) (s stored, err error) {
	j, files, text, err := journal.Open(set)
	var d relaypb.Description
	err = errors.Join(err, proto.Unmarshal(text, &d))
	l := r.newLink(id.Node(d.Node), callFromWire(d.Request, id.Node(d.Node)))
	l.journal, l.resumable, l.dialed = j, true, d.Dialed
	l.setAnswer(d.Answer)
	if s = (stored{link: l, files: files, shared: d.Shared}); err != nil {
		return s, err
	}
	if s.pending, s.spilled, err = j.Queue(); err != nil {
		return s, err
	}
	l.delivered.Store(j.Inbound().Offset)
	l.closed.Store(j.Inbound().Closed)
	return s, j.Store(r.shelf, files, nil)
}

func (s stored) restore() {
	switch restorer := s.link.relay.restorers[s.link.call.Kind]; {
	case s.link.relay.migrates:
		s.halt()
	case restorer != nil:
		restorer(s.link.call, s.link.dialed, s.join)
	default:
		s.join(End{})
	}
}

// halt adds a stored link as a halted one.
func (s stored) halt() {
	l, r := s.link, s.link.relay
	l.far.Store(newRemote(l.journal.Peer()))
	l.inode, l.shared = identify(s.files.End), s.shared
	l.setHalted(s.files)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.add(l)
}

// join is Link.Join for a stored link.
func (s stored) join(e End) {
	l, r := s.link, s.link.relay
	ended, lost := l.journal.Ended()
	left := Leftover{FD: s.files.Kept, Data: s.spilled, Lost: lost}
	if ended {
		left.journal = l.journal
		e.Keep(left)
		return
	}
	e.FD, e.Shared = s.files.End, s.shared
	l.side = l.newSide(e)
	if p, is := l.side.(*pipe); is {
		p.reads, p.left = l.journal.Source(), left
		p.setPending(s.pending)
	} else if p, is := l.side.(*proxy); is {
		p.successor = s.files.Kept
		if e.FD < 0 { // it has no name any more, and only sends its replies
			e.Joined = nil
		}
	}
	r.mu.Lock()
	r.add(l)
	r.recovered = append(r.recovered, l)
	if r.mu.Unlock(); e.Joined != nil {
		e.Joined(l)
	}
}

// rerun is run for a link of the previous daemon, or one that was halted.
func (l *Link) rerun() {
	const patience = 5 * time.Second
	slow := time.AfterFunc(patience, func() {
		l.relay.host.Log.Warn("a connection between nodes waits for the previous daemon to exit", "op", "relay",
			"name", l.call.Name, "peer", l.node(), "todo", "check for a hung file server or device")
	})
	err := l.journal.Recover(l.ctx)
	slow.Stop()
	if s, is := l.side.(interface{ recover() error }); is && err == nil {
		err = s.recover()
	}
	if err != nil {
		l.fail(refusal{fmt.Errorf("recover from a crash: %w", err)})
		l.stop()
		return
	}
	l.run()
}
