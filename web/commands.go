package web

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"regexp"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

const (
	maxCommands = 4 // running at once for root's sessions
	logLines    = "200"
	queryTime   = 12 * time.Second // less than the page waits
	serviceTime = 5 * time.Minute
	drainTime   = time.Hour
)

// A target selects a service, a node, or both.
type target struct {
	Service string  `json:"service"`
	Node    id.Node `json:"node"`
	All     bool    `json:"all"` // a restart also reaches the instances on other nodes
}

// valid reports whether the fields that are set can be arguments of a command: neither options nor patterns.
func (t target) valid() bool {
	return regexp.MustCompile(`^(\w[\w@:.\\-]{0,246})?$`).MatchString(t.Service) && (t.Node == 0 || t.Node.Valid())
}

// command returns the command that root would type for an action, or nil.
func (t target) command(action string) (argv []string) {
	switch both := t.Service != "" && t.Node != 0; {
	case action == "restart" && both && t.All:
		return []string{"env", "-u", api.LocalUnitsEnv, "systemctl", "restart", t.Service + ".service"}
	case action == "restart" && both:
		return []string{"systemctl", "restart", t.Service + ".service"}
	case action == "move" && both:
		return []string{"/sbin/ssi", "service", "move", t.Service, t.Node.String()}
	case (action == "drain" || action == "undrain") && t.Node != 0 && t.Service == "":
		return []string{"/sbin/ssi", action, t.Node.String()}
	case action == "logs":
		argv = []string{"/sbin/ssi", "journal", "--lines", logLines}
		if t.Service != "" {
			argv = append(argv, "--unit", t.Service+".service")
		}
		if t.Node != 0 {
			argv = append(argv, "--node", t.Node.String())
		}
	}
	return argv
}

// command serves the actions that need root.
func (h *handler) command(w http.ResponseWriter, r *http.Request, s session) {
	var t target
	action := r.PathValue("action")
	if !s.Moves {
		reply(w, http.StatusForbidden, failure{"This session is read-only. Run `ssi web login` as root."})
		return
	} else if json.NewDecoder(r.Body).Decode(&t) != nil || !t.valid() || t.command(action) == nil {
		reply(w, http.StatusBadRequest, failure{"The action, the service or the node is invalid."})
		return
	}
	select {
	case h.commands <- struct{}{}:
		defer func() { <-h.commands }()
	default:
		reply(w, http.StatusTooManyRequests, failure{"Too many actions are in progress. Try again later."})
		return
	}
	on, limit := t.Node, serviceTime
	switch action {
	case "logs":
		on, limit = 0, queryTime
	case "drain", "undrain":
		on, limit = 0, drainTime // a drained node runs no commands
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), limit) // even if the page is closed
	defer cancel()
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(limit + answerTime)) // or it is gone
	out, err := h.source.Command(ctx, on, t.command(action)...)
	h.log.Info("command", "op", "web", "action", action, "service", t.Service, "peer", t.Node, "from", r.RemoteAddr,
		"err", err)
	if errors.Is(err, context.DeadlineExceeded) {
		out += err.Error()
	}
	if out = strings.TrimSpace(out); err != nil {
		reply(w, http.StatusConflict, failure{cmp.Or(out, err.Error())})
		return
	}
	reply(w, http.StatusOK, map[string]string{"output": out})
}

// users returns the names of up to 100 UIDs. Only the users' root has the user database, which may be a directory
// service. The page remembers the names.
func (h *handler) users(w http.ResponseWriter, r *http.Request, _ session) {
	uids := r.FormValue("uids")
	if !regexp.MustCompile(`^\d{1,10}(,\d{1,10}){0,99}$`).MatchString(uids) {
		reply(w, http.StatusBadRequest, failure{"uids must be a list of at most 100 numbers."})
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), queryTime)
	defer cancel()
	h.lookups.next(func() []byte {
		argv := append([]string{"getent", "passwd"}, strings.Split(uids, ",")...)
		out, _ := h.source.Command(ctx, 0, argv...) // it fails if any UID has no name
		names := map[string]string{}
		for _, m := range regexp.MustCompile(`(?m)^([^:\n]+):[^:\n]*:(\d+):`).FindAllStringSubmatch(out, -1) {
			names[m[2]] = m[1]
		}
		return encode(names)
	}).send(w, r, typeJSON)
}
