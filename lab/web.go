package lab

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/net/netutil"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// The supervisor has no access to the host's network. After the upgrade of methodWeb, the client therefore sends it a
// socket that listens on the host's loopback interface. The supervisor serves a node's web view on the first such
// socket, and replies with its address. It uses plain HTTP there, so that the browser needs no certificate.

const (
	webTimeout     = 30 * time.Second
	webConnections = 128
)

func (c *commands) web() *cobra.Command {
	return c.verb("web [NODE]", "print a login link for the web view",
		`web turns the web view on and prints a login link for a browser on this machine.
The link works once, within five minutes. Until the lab ends, a port on 127.0.0.1
leads to NODE, by default node 1. It cannot be used with --vm.`, "  ssi lab web", 0, 1,
		func(ctx context.Context, l *Lab, args []string) error {
			n, err := c.node(append(args, "1")[0])
			if err != nil {
				return err
			}
			link, err := l.Web(ctx, n)
			if err == nil {
				_, err = fmt.Fprintln(c.env.Out, link)
			}
			return err
		})
}

// Web turns the web view on, and returns a login link to node n that works on the host.
func (l *Lab) Web(ctx context.Context, n id.Node) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, webTimeout)
	defer cancel()
	var login api.WebLink
	var err error
	for range retry.Until(ctx, readyPoll, startPoll) { // the node may be booting
		root, off := l.Root(ctx, n)
		if off != nil {
			return "", off
		}
		if login, err = webLogin(ctx, root+socketPath); !errno.Is(err, errno.Unavailable) {
			break
		}
	}
	if noDaemon(err) {
		return "", errno.New(errno.Unavailable, "", n, "its daemon does not answer; see `ssi lab logs %d`", n)
	} else if err != nil {
		return "", err
	}
	link, err := url.Parse(login.URL)
	if err != nil {
		return "", err
	}
	link.Scheme = "http"
	if link.Host, err = l.forwardWeb(ctx, n); err != nil {
		return "", fmt.Errorf("lab: forward the web view: %w", err)
	}
	return link.String(), nil
}

// webLogin turns the web view on, and gets a link from the daemon that listens at socket.
func webLogin(ctx context.Context, socket string) (login api.WebLink, err error) {
	node, err := api.DialPath(ctx, socket)
	if err != nil {
		return login, err
	}
	defer node.Close()
	var status api.WebStatus
	if err = node.Call(ctx, api.MethodWebStatus, nil, &status); err == nil && status.URL == "" {
		err = node.Call(ctx, api.MethodWebSwitch, api.WebSwitchParams{Listen: config.WebListen}, nil)
	}
	if err == nil {
		err = node.Call(ctx, api.MethodWebLogin, api.WebLoginParams{}, &login)
	}
	return login, err
}

// forwardWeb is the client's side of methodWeb.
func (l *Lab) forwardWeb(ctx context.Context, n id.Node) (addr string, err error) {
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return "", err
	}
	defer listener.Close()
	file, err := listener.File()
	if err != nil {
		return "", err
	}
	defer file.Close()
	client, err := l.dial(ctx)
	if err != nil {
		return "", err
	}
	defer client.Close()
	conn, err := webConn(client.Upgrade(ctx, methodWeb, webParams{Node: n}, nil))
	if err != nil {
		return "", err
	}
	if err = sendFiles(conn, file); err == nil {
		err = json.NewDecoder(conn).Decode(&addr)
	}
	return addr, err
}

// webConn prepares an upgraded connection for the exchange.
func webConn(up net.Conn, err error) (fdConn, error) {
	if err != nil {
		return nil, err
	}
	conn, ok := up.(fdConn)
	if !ok {
		return nil, errno.New(errno.Other, "web", 0, "this connection cannot pass file descriptors")
	}
	return conn, conn.SetDeadline(time.Now().Add(webTimeout))
}

// forwardWeb is the supervisor's side of methodWeb.
func (m *machine) forwardWeb(c *api.Call) error {
	conn, err := webConn(c.Upgrade(struct{}{}))
	if err != nil {
		return err
	}
	files, err := receiveFiles(conn, 1)
	if err != nil {
		return err
	}
	defer closeAll(files)
	m.op.Lock()
	defer m.op.Unlock()
	if m.webAddr == "" {
		listener, err := net.FileListener(files[0])
		if err != nil {
			return err
		}
		m.webAddr = listener.Addr().String()
		m.s.wg.Go(func() { m.serveWeb(listener) })
	}
	return json.NewEncoder(conn).Encode(m.webAddr)
}

// serveWeb relays requests to the node until the lab ends.
func (m *machine) serveWeb(listener net.Listener) {
	server := &http.Server{ReadTimeout: webTimeout, Handler: &httputil.ReverseProxy{
		// Host stays as the browser sent it, because the node compares it with Origin.
		Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = "https", Host(m.n) },
		// A connection that is kept would hang after a crash of the node.
		Transport: &http.Transport{DialTLSContext: m.dialWeb, DisableKeepAlives: true},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, err.Error(), http.StatusBadGateway)
		},
	}}
	defer context.AfterFunc(m.s.ctx, func() { _ = server.Close() })()
	if err := server.Serve(netutil.LimitListener(listener, webConnections)); !errors.Is(err, http.ErrServerClosed) {
		m.s.log.Error("the web view is no longer forwarded", "node", m.n, "err", err)
	}
}

// dialWeb connects to the web view from inside the node, so that network faults do not affect the connection.
func (m *machine) dialWeb(ctx context.Context, _, _ string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, webTimeout)
	defer cancel()
	node, err := m.dial(ctx)
	if err != nil {
		return nil, err
	}
	defer node.Close()
	var status api.WebStatus
	if err := node.Call(ctx, api.MethodWebStatus, nil, &status); err != nil {
		return nil, err
	}
	at, err := url.Parse(status.URL)
	if err != nil || at.Port() == "" {
		return nil, errno.New(errno.Unavailable, "", m.n, "the web view is off")
	}
	host := at.Hostname()
	if net.ParseIP(host) == nil {
		host = Addr(m.n)
	}
	conn, err := m.dialInside(ctx, net.JoinHostPort(host, at.Port()))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(status.CA))
	return tls.Client(conn, &tls.Config{RootCAs: roots, ServerName: "localhost", MinVersion: tls.VersionTLS13}), nil
}

// dialInside connects to a numeric TCP address from the node's network namespace.
func (m *machine) dialInside(ctx context.Context, addr string) (conn net.Conn, err error) {
	l, err := m.alive()
	if err != nil {
		return nil, err
	}
	raw, err := l.pidfd.SyscallConn()
	if err != nil {
		return nil, err
	}
	err = sys.OnThread(func() (err error) {
		closed := raw.Control(func(fd uintptr) { err = unix.Setns(int(fd), unix.CLONE_NEWNET) })
		if err = errors.Join(err, closed); err == nil {
			conn, err = new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
		return err
	})
	return conn, err
}
