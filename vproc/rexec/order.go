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

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// Processes are moved by the role rexecd. The role node gives that a socket for each, which it connects with the
// target, and a list of moveOrder as JSON. The answers are frames.
const (
	orderTold = kindAwake  // see inject.Seize
	orderLeft = kindPlaced // a process (4 bytes) has left its home
	orderDone = kindExit   // a list of api.Migration as JSON; or kindError
)

// order has the role rexecd make a move.
func (s *Coordinator) order(g party) error {
	m := g[0]
	daemon, err := s.c.DialRexecd(forOrder, m.To)
	if err != nil {
		return errno.New(errno.Unavailable, "", s.c.Node, "the role rexecd does not answer: %w", err)
	}
	var splices sync.WaitGroup
	defer splices.Wait()
	defer func() { _ = daemon.Close() }()
	var orders []moveOrder
	var ends []*os.File
	var fds []int
	defer func() { closeAll(ends...) }()
	for _, m := range g {
		ours, theirs, err := sys.SocketPair(unix.SOCK_STREAM, "a move")
		if err != nil {
			return err
		}
		orders, ends, fds = append(orders, m.moveOrder), append(ends, theirs), append(fds, int(theirs.Fd()))
		splices.Go(func() {
			if m.stream.Conn != nil { // else it is a child that stays here
				splice(ours, m.stream.Conn)
			}
			_ = ours.Close()
		})
	}
	_, _, err = daemon.(*net.UnixConn).WriteMsgUnix([]byte{0}, unix.UnixRights(fds...), nil)
	closeAll(ends...)
	if err = cmp.Or(err, json.NewEncoder(daemon).Encode(orders)); err != nil {
		return err
	}
	for in := (frameReader{r: daemon}); ; {
		switch k, data, err := in.next(); {
		case err != nil:
			return errno.New(errno.Unknown, "", s.c.Node, "the role rexecd has ended: %w", err)
		case k == orderDone:
			results := make([]*api.Migration, len(g))
			for i, m := range g {
				results[i] = &m.result
			}
			return json.Unmarshal(data, &results)
		case k == orderTold && m.told != nil:
			m.told()
		case k == orderLeft && len(data) == 4:
			pid := id.PID(binary.BigEndian.Uint32(data))
			s.c.Places.Away(pid, m.To)
			s.c.WatchSurrogate(pid)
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
func (d *Engine) carryOut(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	g, err := takeOrder(conn)
	var results []*api.Migration
	for _, m := range g {
		defer func() { _ = m.stream.Close() }()
		defer m.hangUp()
		m.result.PID, m.result.From, m.result.To = m.PID, d.c.Node, m.To
		m.pages, results = d.pages, append(results, &m.result)
		m.awaitPull(d.ctx, m.PID)
	}
	switch g.sort(); {
	case err != nil:
	case g[0].Fork:
		err = sys.OnThread(func() error { return d.fork(g[0]) })
	default:
		err = g.leave(d)
	}
	for _, m := range g {
		err = cmp.Or(err, m.awaitPages())
	}
	text, _ := json.Marshal(results) // it has nothing that could not be
	answer := frame(orderDone, text...)
	if e, ours := errors.AsType[*errno.Error](err); ours {
		answer = (&Failure{Err: e}).frame()
	} else if err != nil {
		answer = lost(errno.Other, 0, "%w", err).frame()
	}
	_, _ = lively{conn}.Write(answer)
}

// takeOrder reads one. Those that it returns have streams, whatever the error is.
func takeOrder(conn net.Conn) (g party, err error) {
	_ = conn.SetReadDeadline(time.Now().Add(openTime))
	oob := make([]byte, unix.CmsgSpace(4*maxParty))
	_, n, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(make([]byte, 1), oob)
	fds, _ := sys.Rights(oob[:max(n, 0)])
	var orders []moveOrder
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
			m := &departure{moveOrder: orders[i], told: func() { _, _ = conn.Write(frame(orderTold)) },
				left: func(pid id.PID) { _, _ = conn.Write(frame(orderLeft, wire.Append(nil, pid)...)) }}
			m.over(stream)
			g = append(g, m)
		}
	}
	return g, err
}
