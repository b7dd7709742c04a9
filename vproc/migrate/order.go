package migrate

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// moveOrder says which process is to move, and for whom.
type order struct {
	api.MigrateProcess
	By        api.Peer
	Call      *pendingCall // nil: another process asks
	Fork      bool         // a new child of it moves
	Guest     bool         // it is a command here, and not at its home
	NoPrecopy bool         `json:"Whole"` // without pre-copy
	Names     [][]byte     // see Launch; nil for other moves
	Token     [protocol.TokenSize]byte
	Inode     uint64  // of its pidfd
	Filters   int     // of seccomp that a process of the process space has
	View      uint64  // the inode of the mount namespace that it has
	Context   id.Node // whose /dev it is to have; 0: that of its target
}

// Processes are moved by the role rexecd. The role node gives that a socket for each, which it connects with the
// target, and a list of moveOrder as JSON. The answers are frames.
const (
	replyInterrupted = protocol.KindAwake  // see inject.Seize
	replyLeftHome    = protocol.KindPlaced // a process (4 bytes) has left its home
	replyDone        = protocol.KindExit   // a list of api.Migration as JSON; or kindError
)

// order has the role rexecd make a move.
func (co *Coordinator) submit(g group) error {
	m := g[0]
	daemon, err := co.c.DialRexecd(protocol.ConnOrder, m.To)
	if err != nil {
		return errno.New(errno.Unavailable, "", co.c.Node, "the role rexecd does not answer: %w", err)
	}
	var splices sync.WaitGroup
	defer splices.Wait()
	defer func() { _ = daemon.Close() }()
	var orders []order
	var ends []*os.File
	var fds []int
	defer func() { stdio.CloseAll(ends...) }()
	for _, m := range g {
		ours, theirs, err := sys.SocketPair(unix.SOCK_STREAM, "a move")
		if err != nil {
			return err
		}
		orders, ends, fds = append(orders, m.order), append(ends, theirs), append(fds, int(theirs.Fd()))
		splices.Go(func() {
			if m.stream.Conn != nil { // else it is a child that stays here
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
	for in := (protocol.FrameReader{R: daemon}); ; {
		switch k, data, err := in.Next(); {
		case err != nil:
			return errno.New(errno.Unknown, "", co.c.Node, "the role rexecd has ended: %w", err)
		case k == replyDone:
			results := make([]*api.Migration, len(g))
			for i, m := range g {
				results[i] = &m.result
			}
			return json.Unmarshal(data, &results)
		case k == replyInterrupted && m.interrupted != nil:
			m.interrupted()
		case k == replyLeftHome && len(data) == 4:
			pid := id.PID(binary.BigEndian.Uint32(data))
			co.c.Places.Away(pid, m.To)
			co.c.WatchSurrogate(pid)
		case k == protocol.KindError:
			f, err := protocol.DecodeFailure(data)
			if err != nil {
				return err
			}
			return f.Err
		}
	}
}

// carryOut serves such an order.
func (eng *Engine) serveOrder(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	g, err := readOrders(conn)
	var results []*api.Migration
	for _, m := range g {
		defer func() { _ = m.stream.Close() }()
		defer m.hangUp()
		m.result.PID, m.result.From, m.result.To = m.PID, eng.c.Node, m.To
		m.pageService, results = eng.pages, append(results, &m.result)
		m.awaitPull(eng.ctx, m.PID)
	}
	switch g.sort(); {
	case err != nil:
	case g[0].Fork:
		err = sys.OnThread(func() error { return eng.fork(g[0]) })
	default:
		err = g.migrate(eng)
	}
	for _, m := range g {
		err = cmp.Or(err, m.awaitPages())
	}
	text, _ := json.Marshal(results) // it has nothing that could not be
	answer := protocol.Frame(replyDone, text...)
	if e, ours := errors.AsType[*errno.Error](err); ours {
		answer = (&protocol.Failure{Err: e}).Frame()
	} else if err != nil {
		answer = protocol.Failf(errno.Other, 0, "%w", err).Frame()
	}
	_, _ = protocol.TimeoutConn{Conn: conn}.Write(answer)
}

// takeOrder reads one. Those that it returns have streams, whatever the error is.
func readOrders(conn net.Conn) (g group, err error) {
	_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
	oob := make([]byte, unix.CmsgSpace(4*maxGroupSize))
	_, n, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(make([]byte, 1), oob)
	fds, _ := sys.Rights(oob[:max(n, 0)])
	var orders []order
	if err = cmp.Or(err, json.NewDecoder(conn).Decode(&orders)); len(orders) != len(fds) || len(fds) == 0 {
		err = cmp.Or(err, resume.ErrFrame)
	}
	for i, fd := range fds {
		file := os.NewFile(uintptr(fd), "a move")
		var stream net.Conn
		if err == nil {
			stream, err = net.FileConn(file)
		}
		if _ = file.Close(); err == nil {
			m := &source{order: orders[i], interrupted: func() { _, _ = conn.Write(protocol.Frame(replyInterrupted)) },
				leftHome: func(pid id.PID) { _, _ = conn.Write(protocol.Frame(replyLeftHome, wire.Append(nil, pid)...)) }}
			m.setStream(stream)
			g = append(g, m)
		}
	}
	return g, err
}
