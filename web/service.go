package web

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/retry"
)

const (
	writeTime = 5 * time.Second
	againTime = 2 * time.Second // after a failure
	// lookTime is how often addresses and the files of a certificate are looked at.
	lookTime = time.Minute
)

// Config is what a node needs to serve.
type Config struct {
	Cluster  *cluster.Cluster
	Source   Source
	Settings config.Web
	Name     string // of this node
	Addr     string // HOST:PORT where other nodes reach it
	Log      *slog.Logger
}

// Service is the part of a node daemon.
type Service struct {
	Config
	links       links
	certificate atomic.Pointer[tls.Certificate]
	status      atomic.Pointer[api.WebStatus]

	mu     sync.Mutex // held by apply
	listen string
	stop   func()   // nil: it does not listen
	names  []string // of a certificate of the cluster
}

// New answers the local socket. Run does the rest.
func New(c Config, local *api.Server) *Service {
	s := &Service{Config: c}
	s.status.Store(&api.WebStatus{})
	s.register(local)
	return s
}

// Run serves as the settings say, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		revision, pause := s.Cluster.Registry().Stale().Revision(), lookTime
		if s.apply(ctx).Error != "" {
			pause = againTime
		}
		s.awaitSwitch(ctx, revision, pause)
	}
	return nil
}

// awaitSwitch returns when api.KeyWeb is written after a revision, or after a pause.
func (s *Service) awaitSwitch(ctx context.Context, revision uint64, pause time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, pause)
	defer cancel()
	for ctx.Err() == nil {
		_, written := s.Cluster.Revision().Get()
		if e, err := s.Cluster.Registry().Stale().Get(api.KeyWeb); err == nil && e.Mod > revision {
			return
		}
		select {
		case <-written:
			_ = retry.Pause(ctx, againTime/10) // a busy registry is not looked at for each write
		case <-ctx.Done():
		}
	}
}

// Close ends the server, after Run and the local socket.
func (s *Service) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.listenAt("") // never fails
}

// apply makes all as the settings say.
func (s *Service) apply(ctx context.Context) (now api.WebStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all api.WebSwitchParams
	if e, err := s.Cluster.Registry().Stale().Get(api.KeyWeb); err == nil {
		_ = json.Unmarshal(e.Value, &all) // else it is off
	}
	listen := cmp.Or(s.Settings.Listen, all.Listen)
	host, port, _ := net.SplitHostPort(listen) // it was checked
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(s.Addr)
	}
	names := slices.Concat(s.Settings.Names, []string{host, s.Name, "localhost"}, all.Names)
	var err error
	if listen != "" {
		err = s.certify(ctx, append(names, ownAddresses()...))
	}
	if listen == "" || s.certificate.Load() != nil {
		err = cmp.Or(s.listenAt(listen), err)
	}
	if s.stop != nil {
		now.URL = "https://" + net.JoinHostPort(names[0], port) + "/"
	}
	if err != nil {
		now.Error = err.Error()
	}
	s.status.Store(&now)
	return now
}

// URL returns the address of the web view on this node, or "" if it is off.
func (s *Service) URL() string {
	if now := s.status.Load(); now != nil {
		return now.URL
	}
	return ""
}

func ownAddresses() (all []string) {
	addrs, _ := net.InterfaceAddrs() // else the certificate has fewer
	for _, a := range addrs {
		if n, is := a.(*net.IPNet); is && !n.IP.IsLinkLocalUnicast() {
			all = append(all, n.IP.String())
		}
	}
	return all
}

// certify sees to secrets and to a certificate. After an error the last one stays.
func (s *Service) certify(ctx context.Context, names []string) (err error) {
	all, _ := s.secrets()
	if all.CA == nil {
		if all, err = s.changeSecrets(ctx, nil); err != nil {
			return err
		}
	}
	c := s.certificate.Load()
	if s.Settings.Cert != "" {
		c = new(tls.Certificate)
		if *c, err = tls.LoadX509KeyPair(s.Settings.Cert, s.Settings.Key); err != nil {
			return fmt.Errorf("%s and %s: %w", s.Settings.Cert, s.Settings.Key, err)
		}
	} else if c == nil || !slices.Equal(names, s.names) || time.Until(c.Leaf.NotAfter) < year/2 {
		if c, err = all.issue(names, time.Now()); err != nil {
			return fmt.Errorf("its certificate: %w", err)
		}
	}
	s.names = names
	s.certificate.Store(c)
	return nil
}

// listenAt serves at an address; with "", nowhere.
func (s *Service) listenAt(addr string) error {
	if s.stop != nil && addr != s.listen {
		s.stop()
		s.stop = nil
	}
	if s.stop != nil || addr == "" {
		return nil
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	h := &handler{source: s.Source, log: s.Log, links: &s.links, now: time.Now, secrets: func() secrets {
		all, _ := s.secrets()
		return all
	}}
	s.listen, s.stop = addr, serve(l, h.routes(), s.Log, s.certificate.Load)
	return nil
}

// Status is what others see of it.
func (s *Service) Status() api.PartInfo {
	now := s.status.Load()
	if now.Error == "" {
		return api.PartInfo{Does: now.URL}
	}
	return api.PartInfo{Does: now.URL, Wrong: "the web view: " + now.Error,
		Todo: "see `ssi web on --help`, and [web] in ssi.toml"}
}

// Certificates is the one that it presents, if it serves.
func (s *Service) Certificates() []api.Certificate {
	if s.status.Load().URL == "" {
		return nil
	}
	return []api.Certificate{{Use: api.CertificateWeb, Ends: s.certificate.Load().Leaf.NotAfter}}
}
