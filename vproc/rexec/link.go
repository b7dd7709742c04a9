package rexec

import (
	"errors"
	"io"
	"net"
	"time"

	"ssi/internal/resume"
)

// link is what connects a command with its caller: frames both ways.
type link interface {
	next() (Kind, []byte, error) // the data is valid until the next call
	Write(frame []byte) (int, error)
	Close() error
	SetReadDeadline(time.Time) error
	SetWriteDeadline(time.Time) error
}

// plain is a link that ends with its connection.
type plainLink struct {
	net.Conn
	in FrameReader
}

func newPlainLink(c net.Conn) *plainLink { return &plainLink{Conn: c, in: FrameReader{R: c}} }

func (p *plainLink) next() (Kind, []byte, error) { return p.in.Next() }

// lasting is a link that outlives its connections.
type resumableLink struct{ *resume.Stream }

func (l resumableLink) next() (Kind, []byte, error) {
	f, err := l.Next()
	if errors.Is(err, net.ErrClosed) {
		err = io.EOF
	}
	if err != nil {
		return 0, nil, err
	}
	k, err := ValidKind(f)
	if k == KindCallerClosed {
		err = io.EOF
	}
	return k, f[HeadSize:], err
}
