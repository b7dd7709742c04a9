package web

import (
	"bytes"
	"context"
	"embed"
	"encoding/json"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/monitor"
	"ssi/monitor/health"
)

//go:embed page/*.html page/*.css page/*.js page/*.svg page/lib/*.js page/lib/LICENSE
var page embed.FS

const (
	maxRequest = 8 << 10
	moveTime   = 30 * time.Minute
	// policy lets the page load only its own files, and make no markup of a string.
	policy = "default-src 'self'; object-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
		"require-trusted-types-for 'script'; trusted-types 'none'"
)

// Source is monitor.Monitor.
type Source interface {
	Overview(context.Context) monitor.Overview
	Events(context.Context) []api.Transition
	Cards(context.Context, []id.Node, monitor.CardParams) []monitor.Raw
	Histories(context.Context, []id.Node) []monitor.Raw
	Migrate(ctx context.Context, from id.Node, move api.MigrateProcess) (api.Migration, error)
	Metrics(context.Context, io.Writer) error
	Snapshot(context.Context) (health.Snapshot, error)
	Command(ctx context.Context, n id.Node, argv ...string) (string, error)
}

type handler struct {
	source  Source
	log     *slog.Logger
	links   *links
	secrets func() secrets
	now     func() time.Time

	feed     *feed
	reports  healthCache
	commands chan struct{} // one element for each running command

	searches, scrapes, lookups queue
}

func (h *handler) routes() http.Handler {
	h.feed, h.commands = newFeed(h.source), make(chan struct{}, maxCommands)
	files, _ := fs.Sub(page, "page") // it is there
	mux := http.NewServeMux()
	mux.Handle("GET /", http.FileServerFS(files))
	mux.HandleFunc("POST /api/login", h.login)
	mux.Handle("GET /api/state", h.forViewers(h.state))
	mux.Handle("GET /api/search", h.forViewers(h.search))
	mux.Handle("POST /api/migrate", h.forViewers(h.migrate))
	mux.Handle("GET /api/health", h.forViewers(h.health))
	mux.Handle("GET /api/users", h.forViewers(h.users))
	mux.Handle("POST /api/command/{action}", h.forViewers(h.command))
	mux.HandleFunc("GET /metrics", h.metrics)
	guarded := http.MaxBytesHandler(http.NewCrossOriginProtection().Handler(mux), maxRequest)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		w.Header().Set("Cross-Origin-Opener-Policy", "same-origin")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		guarded.ServeHTTP(w, r)
	})
}

func bearer(r *http.Request) string {
	return strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
}

func unauthorized(w http.ResponseWriter, why string) {
	w.Header().Set("WWW-Authenticate", "Bearer")
	reply(w, http.StatusUnauthorized, failure{why})
}

func (h *handler) forViewers(f func(http.ResponseWriter, *http.Request, session)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if s, ok := sessionOf(bearer(r), h.secrets().Session, h.now()); ok {
			f(w, r, s)
		} else {
			unauthorized(w, "The session has ended.")
		}
	}
}

func (h *handler) login(w http.ResponseWriter, r *http.Request) {
	var given struct{ Code string }
	_ = json.NewDecoder(r.Body).Decode(&given) // then it is a wrong one
	key := h.secrets().Session
	s, ok := h.links.use(given.Code, key, h.now())
	if !ok {
		unauthorized(w, "This link was already used, is older than five minutes, or is for another node.")
		return
	}
	h.log.Info("login", "op", "web", "uid", s.UID, "moves", s.Moves, "from", r.RemoteAddr)
	reply(w, http.StatusOK, struct {
		session
		Token string `json:"token"`
	}{s, s.token(key)})
}

func (h *handler) state(w http.ResponseWriter, r *http.Request, _ session) {
	h.feed.since(r.Context(), r.FormValue("cursor"), h.now()).send(w, r, typeJSON)
}

func (h *handler) search(w http.ResponseWriter, r *http.Request, _ session) {
	found := h.searches.next(func() []byte { return encode(h.feed.search(r.Context(), r.FormValue("text"))) })
	found.send(w, r, typeJSON)
}

// queue makes expensive bodies, one at a time.
type queue struct {
	mu     sync.Mutex
	packer packer
}

func (q *queue) next(text func() []byte) body {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.packer.pack(text())
}

func (h *handler) migrate(w http.ResponseWriter, r *http.Request, s session) {
	var p api.Migration
	if !s.Moves {
		reply(w, http.StatusForbidden,
			failure{"This session is read-only. To move processes, run `ssi web login` as root."})
		return
	} else if json.NewDecoder(r.Body).Decode(&p) != nil || p.PID <= 0 || !p.From.Valid() || !p.To.Valid() {
		reply(w, http.StatusBadRequest, failure{"A move needs pid, from and to."})
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), moveTime) // also if the page is closed
	defer cancel()
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(moveTime + answerTime)) // or it is gone
	moved, err := h.source.Migrate(ctx, p.From, api.MigrateProcess{PID: p.PID, To: p.To})
	h.log.Info("migrate", "op", "web", "pid", p.PID, "peer", p.To, "from", r.RemoteAddr, "err", err)
	if h.feed.changed(p.From, p.To); err != nil {
		reply(w, http.StatusConflict, failure{reason(err)})
		return
	}
	reply(w, http.StatusOK, moved)
}

func (h *handler) metrics(w http.ResponseWriter, r *http.Request) {
	if !same(bearer(r), h.secrets().Metrics) {
		unauthorized(w, "This needs the bearer token of `ssi web token`.")
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), api.AnswerTime)
	defer cancel()
	var err error
	all := h.scrapes.next(func() []byte {
		var b bytes.Buffer
		err = h.source.Metrics(ctx, &b)
		return b.Bytes()
	})
	if err != nil {
		reply(w, http.StatusServiceUnavailable, failure{reason(err)})
		return
	}
	all.send(w, r, "text/plain; version=0.0.4; charset=utf-8")
}
