package web

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/pki"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/monitor"
	"ssi/monitor/health"
)

// simulation is what TestViewerTimes tells the process that has the other nodes and the viewers.
type simulation struct {
	CA, CAKey []byte
	Secrets   secrets
	Web       string
	Peers     map[id.Node]ics.Peer
}

// node answers as one that has more processes than fit into its card, and an hour behind it.
func (s simulation) node(t *testing.T, n id.Node) *ics.Transport {
	ca, err := pki.ParseCA(s.CA)
	testkit.Must(t, err)
	signer, err := pki.NewCAKey(ca, s.CAKey)
	testkit.Must(t, err)
	key, _ := pki.NewKey()
	m, err := signer.IssueMaterial(n, pki.RoleNode, key, time.Now())
	testkit.Must(t, err)
	tr, err := ics.New(ics.Config{Self: n, Incarnation: 1, Credentials: pki.NewCredentials(m, nil), Log: slog.New(slog.DiscardHandler)})
	testkit.Must(t, err)
	t.Cleanup(func() { tr.Close() })
	tr.SetView(1, s.Peers)
	tr.SetServing(true, "")
	tr.Handle(monitor.MethodCard, ics.JSON(func(_ context.Context, p monitor.CardParams) (monitor.Card, error) {
		c := monitor.Card{Version: "1.0", Load: rand.N(100), CPUs: 16, MemTotal: 64 << 30, MemAvailable: rand.Uint64N(64 << 30),
			Links: []api.LinkInfo{{Name: "eth0", State: "up", Speed: 1e4}, {Name: "eth1", State: "up", Speed: 1e3}}, Omitted: 100}
		for i := range p.Limit {
			c.Processes = append(c.Processes, monitor.Process{PID: id.PID(n)<<id.PIDShift + id.PID(i), State: "R", CPU: rand.N(100),
				RSS: rand.Uint64N(1 << 30), Command: fmt.Sprintf("/usr/bin/python3 /srv/jobs/render.py --scene %x", rand.Int())})
		}
		return c, nil
	}))
	tr.Handle(monitor.MethodHistory, ics.JSON(func(context.Context, struct{}) (monitor.History, error) {
		h := monitor.History{End: time.Now().Unix(), Step: 15}
		for i := range 240 {
			h.Load, h.Memory = append(h.Load, int(n)%70+rand.N(20)), append(h.Memory, int(n)%50+i/6+rand.N(3))
		}
		return h, nil
	}))
	tr.Handle(monitor.MethodCheckup, ics.JSON(func(context.Context, struct{}) (monitor.Checkup, error) {
		now := time.Now()
		f := api.NodeFacts{Kernel: "6.12.48+deb13-amd64", Faults: &api.MachineReport{}, Certificates: []api.Certificate{
			{Use: api.CertificateNode, Ends: now.AddDate(1, 0, 0)}, {Use: api.CertificateWeb, Ends: now.AddDate(1, 0, 0)}}}
		f.Program.Version = "1.0"
		for _, name := range []string{"nginx", "slurmd", "redis"} {
			f.Services = append(f.Services, api.ServiceStatus{Name: name, Active: "active", Monitored: true})
			f.Disks = append(f.Disks, api.DiskUse{Dir: "/srv/" + name, Bytes: 1 << 40, FreeBytes: 1<<39 + rand.Uint64N(1<<39),
				Inodes: 1 << 26, FreeInodes: 1<<25 + rand.Uint64N(1<<25)})
		}
		return monitor.Checkup{Facts: f, MemTotal: 64 << 30, MemAvailable: 32 << 30, Began: now.UnixNano(), Ended: now.UnixNano()}, nil
	}))
	return tr
}

// simulatedSource queries the simulated nodes.
type simulatedSource struct {
	site
	monitor.Peers
}

func (s simulatedSource) Snapshot(ctx context.Context) (health.Snapshot, error) {
	snapshot, ok := s.Checkups(ctx, s.Overview(ctx).Status)
	if !ok {
		return snapshot, errors.New("a node has no checkup")
	}
	return snapshot, nil
}

// others runs until a viewer fails, or it is killed.
func (s simulation) others(t *testing.T) {
	for n := id.Node(2); n <= id.MaxNode; n++ {
		l, err := net.FileListener(os.NewFile(uintptr(n)+1, "node"))
		testkit.Must(t, err)
		go s.node(t, n).Serve(l)
	}
	ca, _ := x509.ParseCertificate(s.Secrets.CA)
	trust, failed := &tls.Config{RootCAs: x509.NewCertPool()}, make(chan error)
	trust.RootCAs.AddCert(ca)
	for _, path := range slices.Repeat([]string{"/api/state?cursor=", "/api/health"}, 10) {
		go func() {
			client := &http.Client{Transport: &http.Transport{TLSClientConfig: trust}}
			var got struct {
				Cursor   string
				Findings []health.Finding
			}
			for pause := rand.N(period); retry.Pause(t.Context(), pause) == nil; pause = 2 * time.Second {
				r, _ := http.NewRequest(http.MethodGet, "https://"+s.Web+path+got.Cursor, nil)
				r.Header.Set("Authorization", "Bearer "+session{Expires: 1 << 40}.token(s.Secrets.Session))
				answer, err := client.Do(r)
				if err != nil {
					failed <- err
					return
				}
				text, _ := io.ReadAll(answer.Body)
				if answer.Body.Close(); json.Unmarshal(text, &got) != nil || len(got.Findings) > 0 || bytes.Contains(text, []byte(`"error"`)) {
					failed <- fmt.Errorf("%.300s", text)
				}
			}
		}()
	}
	t.Fatal(<-failed)
}

// TestViewerTimes measures what ten viewers cost a node of the largest cluster. Transport, TLS and HTTP are real; what
// the nodes answer is made up.
func TestViewerTimes(t *testing.T) {
	var s simulation
	if json.Unmarshal([]byte(os.Getenv("SSI_TEST_SIMULATION")), &s) == nil {
		s.others(t)
	} else if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: `make bench AREA=web` measures this")
	}
	listen := func() *net.TCPListener {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		testkit.Must(t, err)
		return l
	}
	ca, err := pki.NewCA("large", time.Now())
	testkit.Must(t, err)
	web, others := listen(), exec.CommandContext(t.Context(), os.Args[0], "-test.run=TestViewerTimes")
	s = simulation{CA: ca.Cert.Raw, Web: web.Addr().String(), Peers: map[id.Node]ics.Peer{1: {Incarnation: 1, Member: true}}}
	s.CAKey, _ = ca.MarshalKey()
	s.Secrets, _ = newSecrets("large", time.Now())
	for n := id.Node(2); n <= id.MaxNode; n++ {
		l := listen()
		f, _ := l.File()
		s.Peers[n], others.ExtraFiles = ics.Peer{Addr: l.Addr().String(), Incarnation: 1, Member: true}, append(others.ExtraFiles, f)
	}
	h := &handler{log: slog.New(slog.DiscardHandler), links: &links{}, now: time.Now, secrets: func() secrets { return s.Secrets },
		source: simulatedSource{Peers: monitor.Peers{Transport: s.node(t, 1)}}}
	certificate, err := s.Secrets.issue([]string{"127.0.0.1"}, time.Now())
	testkit.Must(t, err)
	defer serve(web, h.routes(), h.log, func() *tls.Certificate { return certificate })()
	t.Logf("to look at it: https://%s/#login=%s", s.Web, h.links.add(session{}, s.Secrets.Session, time.Now()))
	others.Env, others.Stdout = append(os.Environ(), "SSI_TEST_SIMULATION="+string(encode(s))), os.Stdout
	ended := make(chan error, 1)
	go func() { ended <- others.Run() }()
	usedAfter := func(d time.Duration) time.Duration {
		select {
		case err := <-ended:
			t.Fatal(err)
		case <-time.After(d):
		}
		var ru unix.Rusage
		testkit.Must(t, unix.Getrusage(unix.RUSAGE_SELF, &ru))
		return time.Duration(ru.Utime.Nano() + ru.Stime.Nano())
	}
	const span = 2 * time.Minute // in which each history is fetched once
	before := usedAfter(20 * time.Second)
	report, err := h.reports.get(t.Context(), h.source, h.now)
	testkit.Must(t, err)
	t.Logf("%.2f%% of a core; the page has %d bytes, and its first answers %d", 100*(usedAfter(span)-before).Seconds()/span.Seconds(),
		pageSize(t), len(h.feed.since(t.Context(), "", time.Now()).packed)+len(report.packed))
}
