package cfsd

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cluster/ics"
	"ssi/cluster/pki"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

const (
	protocol      = "ssi-cfs" // of ALPN
	connectTime   = 2 * time.Second
	handshakeTime = 5 * time.Second
	// silentTime is after how long a silent connection ends. It is well below the 30 s after which a server without
	// rpc.Leases evicts a client.
	silentTime = 15 * time.Second
	probeTime  = 3 * time.Second
	// moveTime is how long a client waits for the end of a move before it tries who serves by then.
	moveTime = time.Second
	maxFrame = 1 << 10
)

// tlsConfig is that of both sides; peer decides about the node that the other certificate names.
func (d *daemon) tlsConfig(peer func(id.Node) error) (*tls.Config, error) {
	m, err := pki.Load(d.stateDir) // each time: a machine may join anew
	if err != nil {
		return nil, err
	}
	own := pki.NewCredentials(m, func(who pki.Identity) bool {
		before := d.current().node(who.Node).Revoked
		return !before.IsZero() && !who.NotBefore.After(before)
	})
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocol}, Certificates: []tls.Certificate{*m.TLS()},
		SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true, ClientAuth: tls.RequireAnyClientCert,
		InsecureSkipVerify: true, //nolint:gosec // no host names here: VerifyConnection checks CA, cluster and number
		VerifyConnection: func(cs tls.ConnectionState) error {
			n, role, err := own.VerifyPeer(cs.PeerCertificates)
			if err == nil && role != string(pki.RoleNode) {
				err = fmt.Errorf("node %d is a %s and cannot use CFS", n, role)
			}
			if err != nil {
				return err
			}
			return peer(n)
		},
	}, nil
}

// settled is a file system as the plan has it now, or m if it has not. It waits for the end of a move: a client that
// has failed to connect pauses longer each time.
func (d *daemon) settled(ctx context.Context, m Mount) Mount {
	ctx, cancel := context.WithTimeout(ctx, moveTime)
	defer cancel()
	return d.await(ctx, m, func(now Mount) bool { return now.To == 0 })
}

// await is a file system as the plan has it when that is as wanted, or when ctx ends; m if the plan has it not.
func (d *daemon) await(ctx context.Context, m Mount, wanted func(Mount) bool) Mount {
	for {
		d.mu.Lock()
		plan, renewed := d.plan, d.renewed
		d.mu.Unlock()
		now, ok := plan.Mount(m.Name())
		if !ok {
			return m
		}
		if m = now; wanted(m) {
			return m
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			return m
		}
	}
}

// reach connects a client to its server; if another one takes over meanwhile, to that. m is what it last knew.
func (d *daemon) reach(ctx context.Context, m *Mount) (conn net.Conn, err error) {
	d.enrol(*m)
	for moved := true; moved; {
		*m = d.settled(ctx, *m)
		dialing, stop := context.WithCancel(ctx)
		var watch sync.WaitGroup
		watch.Go(func() {
			elsewhere := func(now Mount) bool { return now.Node != m.Node }
			if moved = elsewhere(d.await(dialing, *m, elsewhere)); moved {
				stop()
			}
		})
		conn, err = d.dial(dialing, *m)
		stop()
		if watch.Wait(); moved && err == nil {
			_ = conn.Close()
		}
	}
	return conn, err
}

// dial connects to the server that a file system names.
func (d *daemon) dial(ctx context.Context, m Mount) (net.Conn, error) {
	plan := d.current()
	if plan.fences(m) {
		return nil, errors.New("this node has no contact with the cluster")
	}
	if m.Node == plan.Self {
		// Without a readable lease, the client either has none or does not connect.
		if l, err := loadLease(); err == nil && plan.mayHaveLost(m.Name(), l.Incarnation) {
			return nil, errors.New("this node has rejoined, and may no longer be the server")
		}
		return d.dialSelf(m)
	}
	err := errors.New("address unknown")
	for _, addr := range plan.node(m.Node).Addrs {
		var c net.Conn
		if c, err = d.dialAt(ctx, m, addr); err == nil {
			return c, nil
		}
	}
	return nil, fmt.Errorf("node %d: %w", m.Node, err)
}

func (d *daemon) dialSelf(m Mount) (net.Conn, error) {
	ours, file, err := sys.SocketPair(unix.SOCK_STREAM, "cfs")
	if err != nil {
		return nil, err
	}
	theirs, err := net.FileConn(file)
	if err = errors.Join(err, file.Close()); err == nil {
		if err = d.serve(m.Name(), m.Node, theirs, func() error { return nil }); err != nil {
			_ = theirs.Close()
		}
	}
	if err != nil {
		_ = ours.Close()
		return nil, err
	}
	return ours, nil
}

func (d *daemon) dialAt(ctx context.Context, m Mount, addr string) (net.Conn, error) {
	config, err := d.tlsConfig(func(n id.Node) error {
		if n != m.Node {
			return fmt.Errorf("node %d answers at %s", n, addr)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	dialing, cancel := context.WithTimeout(ctx, connectTime)
	defer cancel()
	raw, err := ics.DialTCP(ics.WithSmallPackets(dialing, d.current().narrow(m.Node)), addr)
	if err != nil {
		return nil, err
	}
	c := d.track(raw.(*net.TCPConn))
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	secure := tls.Client(rpc.Buffer(c), config)
	if _, err = c.Write([]byte{ics.Apart}); err == nil {
		err = writeFrame(secure, m.Name())
	}
	if err == nil {
		err = readRefusal(secure)
	}
	if err == nil && d.current().Fenced {
		err = errors.New("this node has lost contact with the cluster")
	}
	if err = errors.Join(err, c.SetDeadline(time.Time{})); err != nil {
		_ = c.Close()
		return nil, err
	}
	return abrupt{secure}, nil
}

// accept takes a connection from the node daemon, and tells that what came of it.
func (d *daemon) accept(_ context.Context, call *api.Call) error {
	up, err := call.Upgrade(struct{}{})
	if err != nil {
		return err
	}
	_ = up.SetDeadline(time.Now().Add(2 * handshakeTime)) // a dead descriptor fails in what follows
	oob := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := up.(passing).ReadMsgUnix(make([]byte, 1), oob)
	fds, _ := sys.Rights(oob[:max(n, 0)])
	if len(fds) != 1 {
		return errors.Join(err, errors.New("the node daemon passed no connection"))
	}
	file := os.NewFile(uintptr(fds[0]), "cfs")
	raw, err := net.FileConn(file)
	if err = errors.Join(err, file.Close()); err != nil {
		return err
	}
	tcp, ok := raw.(*net.TCPConn)
	if !ok {
		return errors.Join(errors.New("the passed descriptor is not a TCP connection"), raw.Close())
	}
	c := d.track(tcp)
	// A plan that is still unread may say that the peer was dead. It must not evict the peer's next incarnation.
	if err = d.heed(); err == nil {
		err = d.greet(c)
	}
	if err != nil {
		_ = c.Close()
		return writeFrame(up, "CFS: "+err.Error())
	}
	return writeFrame(up, "")
}

// greet is the server's side of dialAt.
func (d *daemon) greet(c net.Conn) error {
	var peer id.Node
	config, err := d.tlsConfig(func(n id.Node) error {
		peer = n
		return nil
	})
	if err == nil {
		_, err = io.ReadFull(c, make([]byte, 1)) // ics.Apart
	}
	if err != nil {
		return err
	}
	secure := tls.Server(rpc.Buffer(c), config)
	name, err := wire.ReadFrame(secure, maxFrame)
	if err != nil {
		return err
	}
	if plan := d.current(); peer == plan.Self || !plan.node(peer).Alive {
		err = fmt.Errorf("node %d is not a cluster member according to node %d", peer, plan.Self)
	} else {
		err = d.serveOther(string(name), peer, abrupt{secure}, func() error {
			return errors.Join(writeFrame(secure, ""), c.SetDeadline(time.Time{}))
		})
	}
	if err != nil {
		_ = writeFrame(secure, err.Error()) // the daemon is told in any case
	}
	return err
}

func writeFrame(w io.Writer, text string) error {
	text = text[:min(len(text), maxFrame)]
	_, err := w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
	return err
}

func readRefusal(r io.Reader) error {
	why, err := wire.ReadFrame(r, maxFrame)
	if err == nil && len(why) > 0 {
		err = errors.New(string(why))
	}
	return err
}

// abrupt is closed without a word, for which TLS would wait for a peer that does not read.
type abrupt struct{ *tls.Conn }

func (a abrupt) Close() error { return a.NetConn().Close() }

// tracked is a connection that PID 1 has, too.
type tracked struct {
	*net.TCPConn
	drop func()
}

func (t *tracked) Close() error {
	t.drop()
	return t.TCPConn.Close()
}

// track has a new connection end when its network falls silent, or this role is started anew. It has handshakeTime.
func (d *daemon) track(c *net.TCPConn) net.Conn {
	// All are wishes: without them the connection still carries the data.
	_ = c.SetDeadline(time.Now().Add(handshakeTime))
	_ = c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: probeTime, Interval: probeTime})
	_ = sys.Control(c, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silentTime.Milliseconds()))
	})
	file, err := c.File()
	if err != nil {
		return c
	}
	defer func() { _ = file.Close() }()
	box, err := d.shelf.Put(file)
	if err != nil {
		return c
	}
	return &tracked{c, sync.OnceFunc(box.Drop)}
}

// hangUp ends the connections of an earlier life.
func hangUp(set []*os.File) {
	for _, f := range set {
		_ = sys.Control(f, sys.Disconnect) // or it has ended
		_ = f.Close()
	}
}
