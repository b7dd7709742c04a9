package migrate

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// order asks rexecd to migrate one process. It is sent as JSON, possibly between daemons of different versions.
type order struct {
	api.MigrateProcess
	By        api.Peer
	Call      *pendingCall // nil unless the process itself requested the migration
	Fork      bool         // fork the process and migrate the child
	Guest     bool         // this node is not the process's home
	NoPrecopy bool         `json:"Whole"`
	Names     [][]byte     // see Launch; otherwise nil
	Levelled  bool         // load levelling has requested the migration
	Token     [protocol.TokenSize]byte
	Inode     uint64  // inode of the process's pidfd
	Filters   int     // number of seccomp filters that is normal in the process space
	View      uint64  // inode of the process's mount namespace
	Context   id.Node // the node whose /dev the process gets, or 0 for the target

	Addresses []netip.Addr // see steer.Departure

	ReportCommit bool // the node daemon understands replyCommitting and replyCommitted
	Direct       bool // rexecd connects to the target
}

// Replies of rexecd. The node daemon sends it a JSON array of orders, and for each order that is not direct a
// socket that leads to the target.
const (
	replyInterrupted = protocol.KindAwake  // see inject.Seize
	replyLeftHome    = protocol.KindPlaced // a process (4 bytes) has left its home
	replyDone        = protocol.KindExit   // a list of api.Migration as JSON; or KindError

	replyFrozen     = protocol.KindStopped // the PIDs that the target is about to restore; none if that has failed
	replyCommitting = protocol.KindSignal  // the commit is next, with a job's PIDs; answered by commitAck
	replyCommitted  = protocol.KindClosed  // a process (4 bytes) runs on the target
	replyIndirect   = protocol.KindWanted  // a direct order was not started; replaces replyDone
)

// The bytes that the node daemon may send after the orders.
const (
	commitAck   = '!'
	cancelOrder = 'x' // close the direct streams
)

// errIndirect is the result of a direct order that must be repeated through the node daemons.
var errIndirect = errors.New("rexecd cannot reach the target directly")

// submit passes the orders to rexecd and waits for the result.
func (co *Coordinator) submit(ctx context.Context, g group, direct bool) error {
	m := g[0]
	daemon, err := co.c.DialRexecd(protocol.ConnOrder, m.To)
	if err != nil {
		return errno.New(errno.Unavailable, "", co.c.Node, "rexecd is not responding: %w", err)
	}
	var splices sync.WaitGroup
	defer splices.Wait()
	defer func() { _ = daemon.Close() }()
	var orders []order
	var ends []*os.File
	var fds []int
	defer func() { stdio.CloseAll(ends...) }()
	for _, m := range g {
		m.Direct = direct
		if orders = append(orders, m.order); direct {
			continue
		}
		ours, theirs, err := sys.SocketPair(unix.SOCK_STREAM, "migration stream")
		if err != nil {
			return err
		}
		ends, fds = append(ends, theirs), append(fds, int(theirs.Fd()))
		splices.Go(func() {
			if m.stream.Conn != nil { // an rfork to this node has no stream
				protocol.Splice(ours, m.stream.Conn)
			}
			_ = ours.Close()
		})
	}
	_, _, err = daemon.(*net.UnixConn).WriteMsgUnix([]byte{0}, unix.UnixRights(fds...), nil)
	stdio.CloseAll(ends...)
	if err = cmp.Or(err, json.NewEncoder(daemon).Encode(orders)); err != nil {
		return err
	}
	if direct {
		defer context.AfterFunc(ctx, func() { _, _ = daemon.Write([]byte{cancelOrder}) })()
	}
	var committing []id.PID // the members of a job
	thaw := func() {}
	defer func() { thaw() }()
	for in := (protocol.FrameReader{R: daemon}); ; {
		switch k, data, err := in.Next(); {
		case err != nil:
			for _, pid := range committing { // the next rexecd may complete the commit, so they must not seem dead
				co.c.Places.EndCommit(pid)
			}
			return errno.New(errno.Unknown, "", co.c.Node, "rexecd exited during the migration: %w", err)
		case k == replyDone && m.Job:
			return json.Unmarshal(data, &m.members)
		case k == replyDone:
			results := make([]*api.Migration, len(g))
			for i, m := range g {
				results[i] = &m.result
			}
			return json.Unmarshal(data, &results)
		case k == replyIndirect:
			return errIndirect
		case k == replyInterrupted && m.interrupted != nil:
			m.interrupted()
		case k == replyLeftHome && len(data) == 4:
			pid := id.PID(binary.BigEndian.Uint32(data))
			co.c.Places.Away(pid, m.To)
			co.c.WatchSurrogate(pid)
		case k == replyFrozen:
			frozen := make([]id.PID, len(data)/4)
			wire.Decode(data, frozen)
			thaw()
			thaw = co.c.Places.Freeze(frozen)
		case k == replyCommitting:
			committing = make([]id.PID, len(data)/4)
			wire.Decode(data, committing)
			defer co.beginCommit(g, committing)()
			_, _ = daemon.Write([]byte{commitAck}) // the next read reports any error
		case k == replyCommitted && len(data) == 4:
			co.c.Places.EndCommit(id.PID(binary.BigEndian.Uint32(data)))
		case k == protocol.KindError:
			f, err := protocol.DecodeFailure(data)
			if err != nil {
				return err
			}
			return f.Err
		}
	}
}

// beginCommit waits until no signal is on its way to the processes. A user can stop the helper that sends one, so the
// wait is limited. members are those of a job. end must be called after the migration.
func (co *Coordinator) beginCommit(g group, members []id.PID) (end func()) {
	ctx, cancel := context.WithTimeout(co.lifetime, protocol.GraceTimeout)
	defer cancel()
	var pids []id.PID
	for _, m := range g {
		pids = append(pids, m.PID)
	}
	found := slices.DeleteFunc(slices.Clone(members), func(pid id.PID) bool { return g.has(int32(pid)) })
	for _, pid := range found {
		co.c.Places.BeginDeparture(pid)
	}
	co.c.Places.BeginCommit(ctx, append(pids, found...))
	return func() {
		for _, pid := range found {
			co.c.Places.EndDeparture(pid)
		}
	}
}

// announceFreeze has the node daemon record the processes for /proc, while they are still here. thaw withdraws that.
func (g group) announceFreeze() (thaw func()) {
	if len(g) == 0 || g[0].DryRun {
		return func() {}
	}
	var pids []byte
	for _, m := range g {
		pids = wire.Append(pids, m.PID)
	}
	g[0].reply(replyFrozen, pids...)
	return func() { g[0].reply(replyFrozen) }
}

// announceCommit has the node daemon hold back further signals to the processes, and waits for that: a guest leaves no
// surrogate that would forward them, and the answer shows that announceFreeze has taken effect. If the node daemon has
// died, it sends no signals.
func (g group) announceCommit() {
	m := g[0]
	if !m.ReportCommit {
		return
	}
	var members []byte
	for _, m := range g {
		if m.Job {
			members = wire.Append(members, m.PID)
		}
	}
	m.reply(replyCommitting, members...)
	select {
	case <-m.daemon.acks:
	case <-time.After(protocol.OpenTimeout):
	}
}

// reply sends a frame to the node daemon, which may have died.
func (m *source) reply(k protocol.Kind, data ...byte) {
	_, _ = m.daemon.Write(protocol.Frame(k, data...))
}

// orderConn is rexecd's end of the connection on which orders have arrived.
type orderConn struct {
	net.Conn
	rest io.Reader     // what follows the orders
	acks chan struct{} // receives each commitAck, and is closed when the node daemon has gone; capacity 1
}

// listen reads until the connection ends. It calls cancel when the node daemon asks for that or has gone.
func (c *orderConn) listen(cancel func()) {
	defer cancel()
	defer close(c.acks)
	for b := []byte{0}; ; {
		if _, err := io.ReadFull(c.rest, b); err != nil {
			return
		}
		switch b[0] { // the orders end with a newline
		case commitAck:
			poll.Wake(c.acks)
		case cancelOrder:
			cancel()
		}
	}
}

// serveOrder performs the migration that submit requests.
func (eng *Engine) serveOrder(conn net.Conn) {
	var listener sync.WaitGroup
	defer listener.Wait()
	defer func() { _ = conn.Close() }()
	daemon := &orderConn{Conn: conn, rest: conn, acks: make(chan struct{}, 1)}
	g, err := readOrders(daemon)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	listener.Go(func() { daemon.listen(cancel) })
	if err == nil {
		defer eng.prepareUrings(ctx, g)()
	}
	var answer []byte
	switch {
	case err != nil:
		answer = answerFor(nil, err)
	case g[0].Job:
		answer = answerFor(eng.migrateJob(ctx, g))
	case g[0].Direct && !g.connectDirect(ctx, eng):
		answer = protocol.Frame(replyIndirect)
	default:
		answer = answerFor(slices.Clone(g), eng.carryOut(g))
	}
	if len(g) > 0 && g[0].Direct {
		g.closeStreams() // before the answer, so that a new migration can follow at once
	} else {
		defer g.closeStreams() // the node daemon waits for the target
	}
	_, _ = protocol.TimeoutConn{Conn: conn}.Write(answer)
}

func (g group) closeStreams() {
	for _, m := range slices.Backward(g) {
		if m.hangUp(); m.stream.Conn != nil {
			_ = m.stream.Close()
		}
	}
}

// carryOut performs the orders, and sorts them.
func (eng *Engine) carryOut(g group) (err error) {
	for _, m := range g {
		m.begin(eng)
	}
	if g.sort(); g[0].Fork {
		err = sys.OnThread(func() error { return eng.fork(g[0]) })
	} else {
		err = g.migrate(eng)
	}
	for _, m := range g {
		err = cmp.Or(err, m.awaitPages())
	}
	return err
}

// answerFor returns the last reply to the node daemon.
func answerFor(g group, err error) []byte {
	var results []*api.Migration
	for _, m := range g {
		results = append(results, &m.result)
	}
	if e, ours := errors.AsType[*errno.Error](err); ours {
		return (&protocol.Failure{Err: e}).Frame()
	} else if err != nil {
		return protocol.Failf(errno.Other, 0, "%w", err).Frame()
	}
	text, _ := json.Marshal(results) // these types always marshal
	return protocol.Frame(replyDone, text...)
}

// readOrders reads the request of submit. Even on error, the sources returned may have open streams.
func readOrders(conn *orderConn) (g group, err error) {
	_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
	defer func() { _ = conn.SetReadDeadline(time.Time{}) }()
	oob := make([]byte, unix.CmsgSpace(4*maxGroupSize))
	_, n, _, _, err := conn.Conn.(*net.UnixConn).ReadMsgUnix(make([]byte, 1), oob)
	fds, _ := sys.Rights(oob[:max(n, 0)])
	var orders []order
	decoder := json.NewDecoder(conn)
	err = cmp.Or(err, decoder.Decode(&orders))
	conn.rest = io.MultiReader(decoder.Buffered(), conn)
	if len(orders) == 0 || orders[0].Direct != (len(fds) == 0) || len(fds) > 0 && len(orders) != len(fds) {
		err, orders = cmp.Or(err, resume.ErrFrame), nil
	}
	for _, o := range orders {
		m := &source{order: o, daemon: conn}
		m.interrupted = func() { m.reply(replyInterrupted) }
		g = append(g, m)
	}
	for i, fd := range fds {
		file := os.NewFile(uintptr(fd), "migration stream")
		var stream net.Conn
		if err == nil {
			stream, err = net.FileConn(file)
		}
		if _ = file.Close(); err == nil {
			g[i].setStream(stream)
		}
	}
	return g, err
}
