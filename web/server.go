package web

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"ssi/internal/rate"
)

const (
	maxConns, maxConnsEach = 256, 64

	readTime   = 10 * time.Second
	answerTime = 30 * time.Second
	closeTime  = time.Second
)

// serve answers at l until stop is called.
func serve(l net.Listener, h http.Handler, log *slog.Logger, certificate func() *tls.Certificate) (stop func()) {
	s := &http.Server{Handler: h, ReadTimeout: readTime, WriteTimeout: answerTime, IdleTimeout: time.Minute,
		MaxHeaderBytes: maxRequest, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug)} // of strangers
	var wg sync.WaitGroup
	wg.Go(func() { // it tries again after an error, and returns when it is closed
		_ = s.Serve(tls.NewListener(&limited{Listener: l}, &tls.Config{MinVersion: tls.VersionTLS13,
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate(), nil }}))
	})
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), closeTime)
		defer cancel()
		_, _ = s.Shutdown(ctx), s.Close()
		wg.Wait()
	}
}

// limited closes the connections that are too many.
type limited struct {
	net.Listener
	places rate.Places[netip.Addr]
}

func (l *limited) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if from := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr(); l.places.Take(from, maxConns, maxConnsEach) {
			return &placed{c, sync.OnceFunc(func() { l.places.Give(from) })}, nil
		}
		_ = c.Close()
	}
}

type placed struct {
	net.Conn
	give func()
}

func (c *placed) Close() error {
	c.give()
	return c.Conn.Close()
}
