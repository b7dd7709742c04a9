package cfstest

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"net"
	netrpc "net/rpc"
	"time"

	"ssi/cfs/rpc"
	"ssi/internal/id"
)

// Backup is the node whose connections (Cluster.Dial) are those of snapshots.
const Backup = 99

const serverName = "server.test"

// certificate makes that of a server, and its key.
func certificate() (cert, key []byte, err error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, nil, err
	}
	c := &x509.Certificate{DNSNames: []string{serverName}, NotAfter: time.Now().AddDate(1, 0, 0)}
	cert, err = x509.CreateCertificate(rand.Reader, c, c, public, private)
	return cert, private, err
}

// dial connects a node to the server. Its first two bytes say who it is, and the server believes them.
func (s spec) dial(ctx context.Context, parent *netrpc.Client, node int) (net.Conn, error) {
	var addr string
	if err := parent.Call("Parent.Addr", node, &addr); err != nil {
		return nil, fmt.Errorf("dial as node %d: %w", node, err)
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	if err := binary.Write(conn, binary.BigEndian, id.Node(node)); err != nil {
		_ = conn.Close()
		return nil, err
	}
	if !s.TLS {
		return conn, nil
	}
	cert, err := x509.ParseCertificate(s.Cert)
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(cert)
	return tls.Client(rpc.Buffer(conn), &tls.Config{ServerName: serverName, RootCAs: roots}), nil
}

// accept is the other side of dial.
func (s spec) accept(conn net.Conn) (node id.Node, _ net.Conn, err error) {
	if err := binary.Read(conn, binary.BigEndian, &node); err != nil {
		_ = conn.Close()
		return 0, nil, err
	}
	if s.TLS {
		cert := tls.Certificate{Certificate: [][]byte{s.Cert}, PrivateKey: ed25519.PrivateKey(s.Key)}
		conn = tls.Server(rpc.Buffer(conn), &tls.Config{Certificates: []tls.Certificate{cert}})
	}
	return node, conn, nil
}
