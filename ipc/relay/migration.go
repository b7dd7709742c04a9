package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/emptypb"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

const (
	methodAccepts = "ssi.ipc.Relay/Accepts"
	acceptsTime   = 2 * time.Second
)

var errOlderInit = errors.New("the node cannot store relays until its PID 1 is upgraded")

// Migrations has the links of processes that have migrated away from a pipe or socket. It makes no request to another
// node while a process is frozen: each end is created, halted, from a Handover that travels in the process's image.
type Migrations struct {
	relay     *Relay
	reach     func(context.Context, id.Node) error
	accepting map[id.Node]bool // guarded by relay.mu
}

// NewMigrations answers other nodes. See New for inView. reach returns errors.ErrUnsupported for a node that h
// cannot call. Recover must be called before the daemon serves.
func NewMigrations(h *iod.Host, inView func(func() error) error,
	reach func(context.Context, id.Node) error) *Migrations {
	r := newRelay(h, inView)
	r.migrates = true
	h.Transport.Handle(methodMoved, ics.Unary(r.moved))
	h.Transport.Handle(methodAccepts, ics.Unary(func(context.Context, *emptypb.Empty) (*emptypb.Empty, error) {
		if !r.storesLinks() {
			return nil, errno.New(errno.NotFound, "", h.Self, "%w", errOlderInit)
		}
		return &emptypb.Empty{}, nil
	}))
	return &Migrations{relay: r, reach: reach, accepting: map[id.Node]bool{}}
}

// Recover returns the links of the previous daemon by their numbers. They are halted. The caller passes those that
// belong to no undecided migration to Resume.
func (m *Migrations) Recover() (map[uint64]*Link, error) {
	err := m.relay.recoverLinks(storedMigratedLinks)
	m.relay.mu.Lock()
	defer m.relay.mu.Unlock()
	return maps.Clone(m.relay.links), err
}

// Committed reports whether the migration that has created a halted link was committed, and no later one.
func (l *Link) Committed() bool { return !l.journal.Tentative() && l.journal.Successor() == 0 }

// Resume continues a recovered link, or closes it if its migration was not committed.
func (l *Link) Resume() {
	switch to := l.journal.Successor(); {
	case to != 0:
		l.HandOver(to)
	case l.Committed():
		l.Start()
	default:
		l.Close()
	}
}

// Number identifies a link on this node.
func (l *Link) Number() uint64 { return l.number }

// Accepts reports whether this node and node n can have links. A positive answer is remembered until Forget. If
// the node runs this version but its daemon is silent, Accepts reports true and leaves a refusal to Adopt.
func (m *Migrations) Accepts(ctx context.Context, n id.Node) (bool, error) {
	r := m.relay
	r.mu.Lock()
	known := m.accepting[n]
	if r.mu.Unlock(); known || !r.storesLinks() {
		return known, nil
	}
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	err := m.reach(ctx, n)
	if err == nil {
		brief, cancel := context.WithTimeout(ctx, acceptsTime)
		defer cancel()
		if err = r.host.Call(brief, n, methodAccepts, &emptypb.Empty{}, &emptypb.Empty{}); brief.Err() != nil {
			return true, nil
		}
	}
	if errors.Is(err, errors.ErrUnsupported) || errno.Is(err, errno.NotFound) {
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("ask node %d for a relay: %w", n, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	m.accepting[n] = true
	return true, nil
}

// Forget makes Accepts ask a node again, because it may have been downgraded.
func (m *Migrations) Forget(n id.Node) {
	m.relay.mu.Lock()
	defer m.relay.mu.Unlock()
	delete(m.accepting, n)
}

// Loan is a pipe or connected Unix socket that stays on this node.
type Loan struct {
	FD     int  // see End
	Shared bool // see End
	Mark   int  // is closed together with a pipe, or is -1
}

// Lend returns the halted, fixed end of a new link, and what node to needs for Adopt. It takes the descriptors. If to
// is 0, Expect or Abandon must follow Start. c.Type is SOCK_SEQPACKET for datagrams, too.
func (m *Migrations) Lend(to id.Node, c Call, file Loan) (*Link, *relaypb.Handover, error) {
	l := m.relay.newLink(to, c)
	if l.number, l.shared = rand.Uint64(), file.Shared; to != 0 {
		l.far.Store(newRemote(to, 1))
	}
	h := &relaypb.Handover{Link: l.number, Owner: uint32(m.relay.host.Self), Moves: 1}
	return l, h, l.create(journal.Files{End: file.FD, Kept: file.Mark}, &relaypb.Handover{})
}

// Adopt returns the halted, movable end of a link. It takes end, a new pipe or socket. program is the other end of
// that, or -1 if h is from Lend.
func (m *Migrations) Adopt(h *relaypb.Handover, c Call, end, program int) (*Link, error) {
	if !m.relay.storesLinks() {
		return nil, errors.Join(errOlderInit, unix.Close(end))
	}
	l := m.relay.newLink(id.Node(h.Owner), c)
	l.number, l.dialed = h.Link+uint64(h.Moves), true
	l.far.Store(newRemote(id.Node(h.Owner), h.Moves))
	l.PeerName, _ = usock.Names(end)
	if err := refill(h, c.Type, end, program); err != nil {
		_ = unix.Close(end)
		return nil, fmt.Errorf("restore the contents of %s: %w", c.Name, err)
	}
	return l, l.create(journal.Files{End: end, Kept: -1}, h)
}

// create stores and admits a new, halted link. It takes the files.
func (l *Link) create(files journal.Files, h *relaypb.Handover) (err error) {
	l.resumable, l.inode = true, identify(files.End)
	l.setHalted(files)
	l.delivered.Store(h.Delivered)
	if l.journal, err = l.newJournal(End{FD: files.End, Shared: l.shared}); err == nil {
		l.journal.SetTentative(true)
		err = cmp.Or(l.journal.Import(stateOf(h)), l.journal.Store(l.relay.shelf, files, nil))
	}
	if err == nil {
		if err = l.relay.admit(l); errors.Is(err, unix.ENOBUFS) {
			err = fmt.Errorf("user %d has reached the limit of relayed pipes and sockets", l.call.Who.EUID)
		}
	}
	if err != nil {
		l.journal.Close()
		l.closeHalted()
		return fmt.Errorf("relay %s on node %d: %w", l.call.Name, l.relay.host.Self, err)
	}
	return nil
}

// Expect says on which node the Handover of a running link from Lend was adopted.
func (m *Migrations) Expect(h *relaypb.Handover, n id.Node) {
	_ = m.relay.whileRunning(h.Link, func(l *Link) { l.follow(n, h.Moves) }) // only Reclaim halts it, after a move
}

// Abandon closes a running link from Lend whose Handover was not adopted.
func (m *Migrations) Abandon(h *relaypb.Handover) {
	_ = m.relay.whileRunning(h.Link, (*Link).Close) // as in Expect
}

// Find returns the Movable link that serves a program's pipe or socket, or nil. alone reports that no other link has
// the program's file. peer is the inode of a socket's peer, or that of the pipe.
func (m *Migrations) Find(fd int, peer uint64) (found *Link, alone bool) {
	own := identify(fd)
	r, other, alone := m.relay, fileID{own.device, peer}, true
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.links {
		if l.Movable() && l.inode == other {
			found = l
		} else if l.inode == own {
			alone = false
		}
	}
	for _, o := range r.offers {
		alone = alone && identify(o.fd) != own
	}
	return found, alone
}

// Export halts a Movable link, and returns what the next node needs for Adopt. program is the other end of its pipe or
// socket, whose process is frozen. If the result is nil, the link is not halted: it has closed its end, or program is
// not the opposite end of its pipe.
func (l *Link) Export(program int) (*relaypb.Handover, error) {
	if halted, err := l.halt(); !halted {
		return nil, err
	}
	end := l.halted.End
	flags, err := unix.FcntlInt(uintptr(program), unix.F_GETFL, 0)
	if end < 0 || l.call.Type == 0 && l.journal.Source() != (flags&unix.O_ACCMODE == unix.O_WRONLY) {
		l.Start()
		return nil, err
	}
	err = l.settle()
	h := handoverOf(l.journal.Export())
	h.Link, h.Owner, h.Moves = l.remoteNumber(), uint32(l.node()), l.far.Load().moves+1
	if err == nil {
		err = peekQueues(h, l.call.Type, end, program)
	}
	if err != nil {
		l.Start()
		return nil, err
	}
	return h, nil
}

// Reclaim halts and returns the fixed end of a link, with a descriptor of its file, if that is on this node and
// nothing is in transit. The process can then use the file directly, and the caller closes the link. Otherwise it
// returns nil.
func (m *Migrations) Reclaim(h *relaypb.Handover) (*Link, int) {
	r := m.relay
	r.mu.Lock()
	l := r.links[h.Link]
	r.mu.Unlock()
	if l == nil || id.Node(h.Owner) != r.host.Self || !l.fixed() || l.shared && l.call.Type != 0 ||
		len(h.Input)+len(h.Output) > 0 || h.Finished || h.Begun || h.ReadShut || h.WriteShut ||
		l.delivered.Load() != h.Acked+uint64(len(h.Log)) {
		return nil, -1
	}
	if halted, _ := l.halt(); !halted { // the process gets a link instead
		return nil, -1
	}
	if logged, _ := l.journal.Logged(); logged == h.Delivered && l.halted.Kept < 0 && l.settle() == nil {
		if fd, err := dup(l.halted.End); err == nil {
			return l, fd
		}
	}
	l.Start()
	return nil, -1
}

// Has reports whether fd is of the pipe or socket at this end of the link.
func (l *Link) Has(fd int) bool { return identify(fd) == l.inode }

// InUse reports whether there is a link.
func (m *Migrations) InUse() bool { return m.relay.InUse() }

// Close closes the running links, and those that are started later.
func (m *Migrations) Close() {
	r := m.relay
	r.stop()
	r.mu.Lock()
	numbers := slices.Collect(maps.Keys(r.links))
	r.mu.Unlock()
	for _, number := range numbers {
		_ = r.whileRunning(number, (*Link).Close) // a halted link has an owner
	}
}

// CallFor describes the pipe or socket of a migrated process, whose user is charged for the link.
func CallFor(uid uint32, kind int, packets bool) Call {
	return Call{Name: "a " + kindName(kind) + " of a migrated process", Type: kind, Packets: packets,
		Who: sys.Identity{UID: uid, EUID: uid}}
}
