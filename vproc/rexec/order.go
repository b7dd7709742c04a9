package rexec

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

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/inject"
)

// Processes are moved by the role rexecd. The role node gives that a socket, which it connects with the target, and
// the moveOrder as JSON. The answers are frames.
const (
	orderTold = kindAwake  // see inject.Seize
	orderLeft = kindPlaced // a process (4 bytes) has left its home
	orderDone = kindExit   // an api.Migration as JSON; or kindError
)

// order has the role rexecd make a move.
func (s *Server) order(m *departure) error {
	daemon, err := s.daemon.dial(forOrder, m.To)
	if err != nil {
		return errno.New(errno.Unavailable, "", s.c.Node, "the role rexecd does not answer: %w", err)
	}
	defer func() { _ = daemon.Close() }()
	ours, theirs, err := sys.SocketPair(unix.SOCK_STREAM, "a move")
	if err != nil {
		return err
	}
	defer func() { _ = ours.Close() }()
	_, _, err = daemon.(*net.UnixConn).WriteMsgUnix([]byte{0}, unix.UnixRights(int(theirs.Fd())), nil)
	if err = cmp.Or(err, theirs.Close(), json.NewEncoder(daemon).Encode(m.moveOrder)); err != nil {
		return err
	}
	var g sync.WaitGroup
	defer g.Wait()
	if m.stream.Conn == nil { // a child that stays here
		_ = ours.Close()
	} else {
		g.Go(func() { splice(ours, m.stream.Conn) })
	}
	for in := (frameReader{r: daemon}); ; {
		switch k, data, err := in.next(); {
		case err != nil:
			return errno.New(errno.Unknown, "", s.c.Node, "the role rexecd has ended: %w", err)
		case k == orderDone:
			return json.Unmarshal(data, &m.result)
		case k == orderTold && m.told != nil:
			m.told()
		case k == orderLeft && len(data) == 4:
			pid := id.PID(binary.BigEndian.Uint32(data))
			s.c.Places.Away(pid, m.To)
			s.awaitBack(pid)
		case k == kindError:
			f, err := decodeFailure(data)
			if err != nil {
				return err
			}
			return f.Err
		}
	}
}

// carryOut serves such an order.
func (d *Daemon) carryOut(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	m := &departure{told: func() { _, _ = conn.Write(frame(orderTold)) },
		left: func(pid id.PID) { _, _ = conn.Write(frame(orderLeft, wire.Append(nil, pid)...)) }}
	stream, err := takeOrder(conn, &m.moveOrder)
	if err == nil {
		defer func() { _ = stream.Close() }()
		m.over(stream)
		defer m.hangUp()
		m.result.PID, m.result.From, m.result.To = m.PID, d.c.Node, m.To
		m.pages = d.pages
		m.awaitPull(d.ctx, m.PID)
		switch {
		case m.Fork:
			err = sys.OnThread(func() error { return d.fork(m) })
		case m.Guest:
			err = d.moveOn(m)
		default:
			err = m.freeze(d, func(p *inject.Process) (bool, error) { return d.leaveHome(m, p) })
		}
		err = cmp.Or(err, m.awaitPages())
	}
	result, _ := json.Marshal(m.result) // it has nothing that could not be
	answer := frame(orderDone, result...)
	if e, ours := errors.AsType[*errno.Error](err); ours {
		answer = (&Failure{Err: e}).frame()
	} else if err != nil {
		answer = lost(errno.Other, 0, "%w", err).frame()
	}
	_, _ = lively{conn}.Write(answer)
}

func takeOrder(conn net.Conn, o *moveOrder) (stream net.Conn, err error) {
	_ = conn.SetReadDeadline(time.Now().Add(openTime))
	oob := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(make([]byte, 1), oob)
	fds, _ := sys.Rights(oob[:max(n, 0)])
	if len(fds) != 1 {
		return nil, cmp.Or(err, resume.ErrFrame)
	}
	file := os.NewFile(uintptr(fds[0]), "a move")
	defer func() { _ = file.Close() }()
	if err := json.NewDecoder(conn).Decode(o); err != nil {
		return nil, err
	}
	return net.FileConn(file)
}
