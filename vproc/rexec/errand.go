package rexec

import (
	"encoding/binary"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/internal/wire"
)

// runErrand serves a usock.Errand of the role iod.
func (sc *surrogateCalls) serveSocketCall(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(OpenTimeout))
	var e usock.Errand
	text, oob := make([]byte, binary.Size(e)), make([]byte, unix.CmsgSpace(2*4))
	n, oobn, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(text, oob)
	fds, _ := sys.Rights(oob[:max(oobn, 0)])
	defer usock.CloseAll(fds)
	if err != nil || !wire.Decode(text[:n], &e) || len(fds) == 0 || int(e.Size) > len(e.Address) {
		return
	}
	switch p := sc.lookup(e.PID); {
	case p == nil:
		return
	case e.Backlog != 0:
		err = p.Listen(fds[0], int(e.Backlog))
	default:
		err = p.Connect(fds, e.Address[:e.Size])
	}
	if err == nil {
		_, _ = conn.Write([]byte{0})
	}
}
