package iod

import (
	"errors"
	"fmt"
	"net"

	"ssi/internal/keeper"
)

// listener is a net.Listener of the connections that the node daemon passes on.
type listener struct{ *net.UnixConn }

func newListener(keep *keeper.Client) (net.Listener, error) {
	f, err := keep.Take(keptConnsIn)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", keptConnsIn, err)
	}
	c, err := net.FileConn(f)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("%s: %w", keptConnsIn, err)
	}
	return listener{c.(*net.UnixConn)}, nil
}

func (l listener) Addr() net.Addr { return l.LocalAddr() }

func (l listener) Accept() (net.Conn, error) {
	for {
		_, files, err := keeper.Receive(l.UnixConn, make([]byte, 1))
		if failed := (*net.OpError)(nil); errors.As(err, &failed) {
			return nil, err
		}
		if len(files) != 1 { // there was no room for a descriptor
			keeper.CloseAll(files)
			continue
		}
		c, err := net.FileConn(files[0])
		if _ = files[0].Close(); err == nil {
			return c, nil
		}
	}
}
