package served

import (
	"errors"
	"net"
	"os"
	"time"
)

// checkInterval is how often an overdue request checks whether to keep waiting.
const checkInterval = time.Second

// extendingConn extends an expired deadline for as long as extend returns true.
type extendingConn struct {
	net.Conn
	extend func() bool
}

func (c extendingConn) again(err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) && c.extend() && c.SetDeadline(time.Now().Add(checkInterval)) == nil
}

func (c extendingConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); n > 0 || !c.again(err) {
			return n, err
		}
	}
}

func (c extendingConn) Write(b []byte) (total int, _ error) {
	for {
		n, err := c.Conn.Write(b[total:])
		if total += n; !c.again(err) {
			return total, err
		}
	}
}
