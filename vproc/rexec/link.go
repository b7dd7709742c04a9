package rexec

import (
	"errors"
	"io"
	"net"
	"time"

	"ssi/internal/resume"
	"ssi/vproc/rexec/protocol"
)

// link carries frames in both directions between a command and its caller.
type link interface {
	next() (protocol.Kind, []byte, error) // the data is valid until the next call
	Write(frame []byte) (int, error)
	Close() error
	SetReadDeadline(time.Time) error
	SetWriteDeadline(time.Time) error
}

// plainLink is a link that ends with its connection.
type plainLink struct {
	net.Conn
	in protocol.FrameReader
}

func newPlainLink(c net.Conn) *plainLink { return &plainLink{Conn: c, in: protocol.FrameReader{R: c}} }

func (p *plainLink) next() (protocol.Kind, []byte, error) { return p.in.Next() }

// resumableLink is a link that outlives its connections.
type resumableLink struct{ *resume.Stream }

func (l resumableLink) next() (protocol.Kind, []byte, error) {
	f, err := l.Next()
	if errors.Is(err, net.ErrClosed) {
		err = io.EOF
	}
	if err != nil {
		return 0, nil, err
	}
	k, err := protocol.ValidKind(f)
	if k == protocol.KindCallerClosed {
		err = io.EOF
	}
	return k, f[protocol.HeadSize:], err
}
