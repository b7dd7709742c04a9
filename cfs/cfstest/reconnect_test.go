package cfstest_test

import (
	"context"
	"fmt"
	"net"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/cfs/client"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/testkit"
	"ssi/internal/wire"
)

// puppet is a server's end of a connection, whose every message the test decides.
type puppet struct {
	t    *testing.T
	conn net.Conn
}

// until is the next request for an operation. None before it may give a token back.
func (s puppet) until(op rpc.Op) *rpc.Request {
	s.t.Helper()
	for {
		b, err := wire.ReadFrame(s.conn, rpc.MaxData)
		testkit.Must(s.t, err)
		r, err := rpc.DecodeRequest(b)
		testkit.Must(s.t, err)
		switch r.Op {
		case op:
			return r
		case rpc.Release:
			s.t.Fatalf("the client keeps %v, which this server has not asked for", r.Token)
		}
	}
}

func (s puppet) say(kind rpc.Kind, tag uint64, entries ...rpc.Entry) {
	_, err := s.conn.Write(withLength((&rpc.Reply{Kind: kind, Tag: tag, Entries: entries}).Append(nil)))
	testkit.Must(s.t, err)
}

// pipedClient runs a client until the test ends, and gives the server's end of each connection that it makes. Its mount
// is not attached anywhere.
func pipedClient(t *testing.T) (*client.Client, <-chan net.Conn) {
	cfstest.NeedNamespace(t)
	conns := make(chan net.Conn)
	c, err := client.Open(client.Config{Name: "cfs", Log: testkit.NewLog(t, "the client").Logger,
		Dial: func(ctx context.Context) (net.Conn, error) {
			ours, theirs := net.Pipe()
			select {
			case conns <- ours:
				return theirs, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}})
	testkit.Must(t, err)
	ended := make(chan error, 1)
	go func() { ended <- c.Run(t.Context()) }()
	t.Cleanup(func() { testkit.Must(t, testkit.Receive(t, "the end of the client", ended)) })
	return c, conns
}

// A revoke ends with its connection. Else its Release could cross a grant of the next server, and the client would
// believe in a token that another one gets.
func TestRevokeEndsWithItsConnection(t *testing.T) {
	var calls errgroup.Group
	t.Cleanup(func() { calls.Wait() })
	c, conns := pipedClient(t)
	root := func(mode token.Mode) rpc.Entry {
		return rpc.Entry{File: "\x04root", Token: mode, Traits: rpc.HasXattrs,
			Attr: rpc.Attr{Ino: 2, Mode: unix.S_IFDIR | 0o755, Nlink: 2}}
	}
	accept := func() puppet {
		s := puppet{t, strayOn(t, testkit.Receive(t, "a connection", conns)).conn}
		s.say(rpc.Answer, s.until(rpc.Hello).Tag, root(token.None))
		s.say(rpc.Answer, s.until(rpc.Ready).Tag)
		return s
	}
	path := fmt.Sprint("/proc/self/fd/", c.Mount().Fd())

	s := accept()
	calls.Go(func() error { return errorOf(unix.Listxattr(path, nil)) }) // pins the read token
	s.say(rpc.Answer, s.until(rpc.Acquire).Tag, root(token.Read))
	s.until(rpc.Listxattr)
	calls.Go(func() error { return unix.Chmod(path, 0o700) })
	s.until(rpc.Acquire)
	s.say(rpc.Revoke, 0, root(token.None))
	s.conn.Close()

	s = accept()
	list, upgrade := s.until(rpc.Listxattr), s.until(rpc.Acquire)
	s.say(rpc.Answer, list.Tag)
	s.say(rpc.Answer, upgrade.Tag, root(token.Write))
	s.say(rpc.Done, s.until(rpc.Setattr).Tag)
	testkit.Must(t, calls.Wait())
	calls.Go(func() error { return c.Sync(t.Context()) })
	s.say(rpc.Answer, s.until(rpc.Sync).Tag)
	testkit.Must(t, calls.Wait())
}
