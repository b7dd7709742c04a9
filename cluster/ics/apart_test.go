package ics

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"ssi/cluster/pki"
	"ssi/internal/testkit"
)

// A connection that begins with Apart reaches its handler whole, and all others the handshake.
func TestApart(t *testing.T) {
	log := testkit.NewLog(t, "1")
	tr, err := New(Config{Self: 1, Credentials: pki.NewCredentials(newNet(t).material(1), nil), Log: log.Logger,
		Limits: Limits{Handshake: testkit.Patience}})
	testkit.Must(t, err)
	tr.HandleApart(Apart, func(_ context.Context, c *net.TCPConn) error {
		_, err := io.CopyN(c, c, 3)
		return err
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.Must(t, err)
	served := make(chan error, 1)
	go func() { served <- tr.Serve(l) }()
	defer func() { testkit.Must(t, errors.Join(tr.Close(), <-served)) }()
	for say, want := range map[string]string{"\xcfab": "\xcfab", "GET / HTTP/1.0\r\n\r\n": ""} {
		c, err := net.Dial("tcp", l.Addr().String())
		testkit.Must(t, err)
		testkit.Must(t, c.SetDeadline(time.Now().Add(testkit.Patience)))
		_, err = io.WriteString(c, say)
		testkit.Must(t, err)
		if got, err := io.ReadAll(c); string(got) != want {
			t.Errorf("%q is answered by %q, %v", say, got, err)
		}
		testkit.Must(t, c.Close())
	}
}
