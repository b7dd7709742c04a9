package web

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/monitor"
	"ssi/monitor/health"
)

// site is what the largest cluster knows without asking its nodes.
type site struct{}

func (site) Overview(context.Context) monitor.Overview {
	s := &api.ClusterStatus{Name: "large", Self: 1, InitNode: 1, Transition: 1, Quorum: true, Serving: true}
	for n := id.Node(1); n <= id.MaxNode; n++ {
		s.Nodes = append(s.Nodes, api.NodeInfo{Node: n, Name: "node" + n.String(), Addr: "10.0.0." + n.String() + ":1985",
			State: api.Up, Role: api.RoleClient, Incarnation: id.Incarnation(n) << 50, Cause: "ready"})
	}
	return monitor.Overview{Status: s}
}

func (site) Events(context.Context) []api.Transition { return nil }

func (site) Metrics(context.Context, io.Writer) error { return nil }

func (s site) Snapshot(ctx context.Context) (health.Snapshot, error) {
	return health.Snapshot{Status: s.Overview(ctx).Status}, nil
}

func (site) Command(_ context.Context, n id.Node, argv ...string) (string, error) {
	return fmt.Sprint(n, argv), nil
}

// counting has nodes whose cards say how many were made.
type counting struct {
	site
	cards, moves int
}

func (c *counting) Cards(_ context.Context, nodes []id.Node, _ monitor.CardParams) (all []monitor.Raw) {
	for _, n := range nodes {
		c.cards++
		all = append(all, monitor.Raw{Node: n, Reply: encode(c.cards)})
	}
	return all
}

func (c *counting) Histories(context.Context, []id.Node) []monitor.Raw { return nil }

func (c *counting) Migrate(context.Context, id.Node, api.MigrateProcess) (api.Migration, error) {
	c.moves++
	return api.Migration{}, nil
}

func TestWhoMay(t *testing.T) {
	source, now, keys := &counting{}, time.Now(), secrets{Session: "key", Metrics: "scraper"}
	h := &handler{source: source, log: slog.New(slog.DiscardHandler), links: &links{},
		secrets: func() secrets { return keys }, now: func() time.Time { return now }}
	routes := h.routes()
	ask := func(want int, request, token, body string, origin ...string) (answer struct{ Token, Output string }) {
		t.Helper()
		method, path, _ := strings.Cut(request, " ")
		r, w := httptest.NewRequest(method, path, strings.NewReader(body)), httptest.NewRecorder()
		r.Header["Authorization"], r.Header["Origin"] = []string{"Bearer " + token}, origin
		if routes.ServeHTTP(w, r); w.Code != want {
			t.Errorf("%s: status %d, want %d: %.200s", request, w.Code, want, w.Body)
		}
		_ = json.Unmarshal(w.Body.Bytes(), &answer)
		return answer
	}
	link := func(s session) string { return fmt.Sprintf(`{"code":%q}`, h.links.add(s, keys.Session, now)) }
	const login, migrate, move = "POST /api/login", "POST /api/migrate", `{"pid":40000,"from":1,"to":2}`

	once, oldest := link(session{Moves: true}), link(session{UID: 1})
	for range maxLinks {
		link(session{UID: 1})
	}
	ask(403, login, "", once, "https://foreign.example")
	root, user := ask(200, login, "", once).Token, ask(200, login, "", link(session{UID: 1})).Token
	late := link(session{})
	for _, wrong := range []string{once, oldest, "", "{}", `{"code":"A"}`, strings.Repeat(" ", maxRequest) + late} {
		ask(401, login, "", wrong)
	}
	for _, token := range []string{"", keys.Metrics, strings.Replace(user, "false", "true", 1), root + "0"} {
		for _, request := range []string{"GET /api/state", "GET /api/search", "GET /api/health", "GET /api/users",
			"POST /api/command/logs", migrate} {
			ask(401, request, token, move)
		}
	}
	ask(200, "GET /api/state", user, "")
	ask(403, migrate, user, move)
	ask(403, migrate, root, move, "https://example.com:8080")
	ask(400, migrate, root, `{"pid":-1,"from":1,"to":2}`)
	ask(400, migrate, root, `{"pid":40000,"from":1,"to":999}`)
	ask(404, "GET /api/migrate", root, move)
	if ask(200, migrate, root, move); source.moves != 1 {
		t.Errorf("%d moves", source.moves)
	}
	ask(200, "GET /api/health", user, "")
	ask(200, "GET /api/users?uids=0,33", user, "")
	ask(400, "GET /api/users?uids=--help", user, "")
	const service = `{"service":"db@a-1","node":2}`
	for action, want := range map[string]string{
		"restart": "2 [systemctl restart db@a-1.service]",
		"move":    "2 [/sbin/ssi service move db@a-1 2]",
		"logs":    "0 [/sbin/ssi journal --lines 200 --unit db@a-1.service --node 2]",
	} {
		request := "POST /api/command/" + action
		ask(403, request, user, service)
		for _, wrong := range []string{"", `{"service":"--all","node":2}`, `{"service":"a*","node":2}`, `{"service":"a","node":999}`} {
			ask(400, request, root, wrong)
		}
		if got := ask(200, request, root, service).Output; got != want {
			t.Errorf("%s ran %s, want %s", action, got, want)
		}
	}
	const everywhere = "2 [env -u SSI_LOCALUNITS systemctl restart a.service]"
	if got := ask(200, "POST /api/command/restart", root, `{"service":"a","node":2,"all":true}`).Output; got != everywhere {
		t.Errorf("a restart of all instances ran %s", got)
	}
	if got := ask(200, "POST /api/command/drain", root, `{"node":2}`).Output; got != "0 [/sbin/ssi drain 2]" {
		t.Errorf("a drain ran %s", got)
	}
	ask(400, "POST /api/command/undrain", root, service)
	ask(400, "POST /api/command/stop", root, service)
	ask(400, "POST /api/command/restart", root, `{"node":2}`)
	ask(401, "GET /metrics", root, "")
	ask(200, "GET /metrics", keys.Metrics, "")

	now = now.Add(linkTime)
	ask(401, login, "", late)
	now = now.Add(sessionTime - linkTime)
	ask(401, "GET /api/state", root, "")
	before := link(session{})
	keys = secrets{}
	ask(401, login, "", before)
	ask(401, "GET /metrics", "", "")
	ask(401, "GET /api/state", session{Expires: now.Unix() + 1}.token(""), "")
}

func FuzzSession(f *testing.F) {
	valid := session{UID: 1, Expires: 2}.token("key")
	f.Add(valid)
	f.Add("0" + valid)
	f.Fuzz(func(t *testing.T, token string) {
		if _, ok := sessionOf(token, "key", time.Unix(1, 0)); ok != (token == valid) {
			t.Errorf("%q is taken: %v", token, ok)
		}
	})
}

// Viewers who ask at any pace have the same picture, and cost the nodes no more than one.
func TestFeed(t *testing.T) {
	source, now := &counting{}, time.Now()
	f := newFeed(source)
	follow := func(has map[string]json.RawMessage) int {
		text := f.since(t.Context(), strings.Trim(string(has["cursor"]), `"`), now).plain
		testkit.Must(t, json.Unmarshal(text, &has))
		return len(text)
	}
	viewers := map[int]map[string]json.RawMessage{1: {}, 3: {"cursor": encode("OTHERDAE1")}, 10: {}}
	const rounds = 30
	for round := range rounds + 1 {
		now = now.Add(2 * time.Second)
		whole := map[string]json.RawMessage{}
		all := follow(whole)
		for pace, has := range viewers {
			if round%pace != 0 {
				continue
			}
			if size := follow(has); round > 0 && pace == 1 && size > all/10 {
				t.Errorf("the news have %d bytes of %d", size, all)
			}
			if !maps.EqualFunc(has, whole, func(a, b json.RawMessage) bool { return string(a) == string(b) }) {
				t.Fatalf("round %d: who asks in each %d. has another picture", round, pace)
			}
		}
	}
	if want := int(id.MaxNode) + rounds*perRound; source.cards != want {
		t.Errorf("%d cards were made, want %d", source.cards, want)
	}
}

func TestTooManyConnections(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.Must(t, err)
	defer serve(l, http.NotFoundHandler(), slog.New(slog.DiscardHandler), nil)()
	var all []net.Conn
	heard := func() bool { // the server tells who speaks plain HTTP
		c, err := net.Dial("tcp", l.Addr().String())
		testkit.Must(t, err)
		defer c.Close()
		fmt.Fprint(c, "GET / HTTP/1.0\r\n\r\n")
		answer, _ := io.ReadAll(c)
		return len(answer) > 0
	}
	for range maxConnsEach {
		c, err := net.Dial("tcp", l.Addr().String())
		testkit.Must(t, err)
		defer c.Close()
		all = append(all, c)
	}
	if heard() {
		t.Error("one more is served")
	}
	all[0].Close()
	testkit.Eventually(t, "there is room again", heard)
}

// pageSize is the bytes of all its files.
func pageSize(t *testing.T) (size int) {
	testkit.Must(t, fs.WalkDir(page, ".", func(path string, d fs.DirEntry, err error) error {
		info, failed := d.Info()
		size += int(info.Size())
		return errors.Join(err, failed)
	}))
	return size
}

func TestPageIsSmall(t *testing.T) {
	if size := pageSize(t); size > 150_000 {
		t.Errorf("it has %d bytes, which leaves too little of 300 KB for a large cluster", size)
	}
}
