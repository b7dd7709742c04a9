package service

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	systemdName      = "org.freedesktop.systemd1"
	managerInterface = systemdName + ".Manager"
	managerPath      = godbus.ObjectPath("/org/freedesktop/systemd1")
)

// joinTime limits the wait for a follower to reach its leader. systemctl waits 25 s for a reply.
const joinTime = 20 * time.Second

// A planner plans transactions for a Relay. It keeps the graph until the unit files change.
type planner struct {
	mu    sync.Mutex
	graph *graph
}

func (p *planner) plan(ctx context.Context, r routes, method, unit string, local bool) (transaction, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.graph == nil || p.graph.found.Generated != r.found.Generated || len(p.graph.units) > maxGraphUnits/2 {
		p.graph = newGraph(r.found)
	}
	if p.graph.units[unit] == nil { // systemd finds a new unit without a reload
		delete(p.graph.units, unit)
	}
	if p.graph.lacks(unit) {
		if err := systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
			if err := p.graph.load(ctx, c, unit); err != nil || p.graph.units[unit] == nil {
				return err
			}
			return p.graph.load(ctx, c, r.found.Linked...)
		}); err != nil {
			p.graph = nil
			return nil, err
		}
	}
	return p.graph.plan(r, method, unit, local), nil
}

// joining reports whether a unit of the last plan is about to move to its leader, or has no node yet.
func (p *planner) joining(r routes, unit string) bool {
	name := stem(unit)
	if held, known := r.Held[name]; known && len(held) == 0 && !r.found.onEveryNode(unit) {
		return true // systemd would skip the start here, and report success
	}
	if leader := r.found.Groups[name]; leader != "" && !r.found.Own {
		return !slices.Equal(r.Held[name], r.Held[leader]) || slices.Contains(r.Held[name], r.Self) && !isFlagged(name)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Followers are placed soon after a reload.
	return !r.found.Own && !r.found.placed(unit) && r.found.single(unit) &&
		time.Since(time.Unix(0, r.found.Generated)) < joinTime && p.graph != nil &&
		p.graph.leaders(func(name string) bool { return Installed("", name) })[name] != ""
}

// planSettled plans a request. A start waits while its unit joins a group, because the move would cancel it. It leaves
// the current routes in r.
func (c *client) planSettled(ctx context.Context, r *routes, method, unit string) (transaction, error) {
	for deadline := time.Now().Add(joinTime); ; *r = c.Routes() {
		t, err := c.planner.plan(ctx, *r, method, unit, c.meansThisNode(r.found))
		if err != nil || jobActions()[method]&starts == 0 || !c.planner.joining(*r, unit) {
			return t, err
		}
		if retry.Pause(ctx, firstTry) != nil || time.Since(deadline) > time.Second {
			return nil, errors.New("it waits for its node or for a service that it depends on; see `ssi service`")
		}
	}
}

// spread carries out a call that concerns several nodes. It reports false if the call only needs to be forwarded.
func (c *client) spread(m *godbus.Message, r routes) (handled bool, _ error) {
	method, _ := m.Headers[godbus.FieldMember].Value().(string)
	ctx, unit := context.Background(), r.found.unit(unitOf(m))
	switch {
	case m.Headers[godbus.FieldPath].Value() != managerPath:
	case method == "Reload" || method == "Reexecute":
		announceReload()
	case slices.Contains([]string{"KillUnit", "ResetFailedUnit", "FreezeUnit", "ThawUnit"}, method):
		if nodes := r.instances(unit, c.meansThisNode(r.found)); len(nodes) > 1 {
			failures, _ := c.callAll(ctx, r, nodes, method, m.Body...)
			return true, c.reply(m, failures)
		}
	case method == "StopUnit" && shuttingDown(ctx): // a stop script must not affect the nodes that stay
		c.known.Store(new(routes))
	case jobActions()[method] != 0 && len(m.Body) == 2 && (m.Body[1] == "replace" || m.Body[1] == "fail"):
		t, err := c.planSettled(ctx, &r, method, unit)
		c.known.Store(&r)
		if err != nil {
			return true, c.reply(m, []string{err.Error()})
		}
		if p := t.request(r.found); len(p.Stop)+len(p.Start) > 0 {
			// forgetStops makes up for a start that is not recorded. What runs without a quorum can stop without one.
			needed := slices.ContainsFunc(p.Stop, func(unit string) bool { return !r.found.onEveryNode(unit) })
			if err := reportRequest(ctx, p); err != nil && needed {
				return true, c.reply(m, []string{"cannot record the stop in the cluster: " + err.Error()})
			}
		}
		if t.exceeds(cmp.Or(r.node(unit), r.Self)) {
			return true, c.beginJob(m, unit, func() []string { return c.execute(ctx, r, t, method, m.Body[1]) })
		}
	}
	return false, nil
}

// shuttingDown reports whether this node's systemd is known to be shutting down.
func shuttingDown(ctx context.Context) (yes bool) {
	_ = systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
		state, err := c.SystemStateContext(ctx)
		yes = err == nil && state.Value.Value() == "stopping"
		return err
	})
	return yes
}

// beginJob answers a call with a job of the relay, which continues if the client disconnects.
func (c *client) beginJob(m *godbus.Message, unit string, run func() (failures []string)) error {
	number := math.MaxUint32 - m.Serial() // systemd counts up from 1
	job := godbus.ObjectPath(fmt.Sprint(managerPath, "/job/", number))
	err := c.reply(m, nil, job)
	c.wg.Go(func() {
		result := "done"
		if failures := run(); len(failures) > 0 {
			// The signal has no field for a message, but systemctl prints the unit's name with this result.
			unit, result = unit+" ("+strings.Join(failures, "; ")+")", "dependency"
		}
		signal := managerMessage(godbus.TypeSignal, "JobRemoved", number, job, unit, result)
		signal.Headers[godbus.FieldSender] = godbus.MakeVariant(systemdName)
		if raw, err := encode(signal); err == nil {
			_ = c.say(raw) // the client may have left
		}
	})
	return err
}

// execute runs a transaction. As in systemd, it fails if the anchor does. It also fails if a job has no result.
func (c *client) execute(ctx context.Context, r routes, t transaction, method string, mode any) (report []string) {
	failed := map[string][]string{}
	for _, s := range t {
		var failures []string
		for _, other := range s.needs {
			failures = append(failures, failed[other]...)
		}
		call, unknown := method, false
		if !s.anchor {
			call = s.method()
		}
		if len(failures) == 0 {
			failures, unknown = c.callAll(ctx, r, s.nodes, call, s.unit, mode)
		}
		if failed[s.unit] = failures; s.anchor || unknown {
			report = append(report, failures...)
		}
	}
	slices.Sort(report)
	return slices.Compact(report)
}

// A jobError is a failure that systemd has reported.
type jobError string

func (e jobError) Error() string { return string(e) }

// callAll calls a method for the unit args[0] on several nodes at once. unknown is set if a node gave no result.
func (c *client) callAll(ctx context.Context, r routes, nodes []id.Node, method string,
	args ...any) (failures []string, unknown bool) {
	var wg sync.WaitGroup
	results := make([]error, len(nodes))
	for i, n := range nodes {
		wg.Go(func() { results[i] = c.callOn(ctx, n, n == r.Self, method, args) })
	}
	wg.Wait()
	for i, err := range results {
		if err != nil {
			failures = append(failures, fmt.Sprintf("%s on node %d: %v", args[0], nodes[i], err))
			unknown = unknown || !errors.As(err, new(jobError))
			fmt.Fprintln(os.Stderr, method, failures[len(failures)-1])
		}
	}
	return failures, unknown
}

// callOn calls a method on one node. It uses a new connection, because job numbers are not unique among nodes.
func (c *client) callOn(ctx context.Context, n id.Node, self bool, method string, args []any) error {
	if self {
		conn, err := (&net.Dialer{Timeout: dialTime}).DialContext(ctx, "unix", HereSocket)
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		return c.call(conn, bufio.NewReader(conn), method, args)
	}
	var said bytes.Buffer
	cmd := c.Far(n)
	cmd.Stderr = &said
	in, from, err := startPiped(cmd)
	if err != nil {
		return err
	}
	err = c.call(in, from, method, args)
	_ = in.Close()
	_, _ = io.Copy(io.Discard, from)
	if cmd.Wait() != nil && err != nil && !errors.As(err, new(jobError)) {
		return errors.New(cmp.Or(strings.TrimSpace(said.String()), err.Error()))
	}
	return err
}

// call calls a method on a new connection, and waits for the job that it creates, if any.
func (c *client) call(to io.Writer, from *bufio.Reader, method string, args []any) error {
	raw, err := encode(managerMessage(godbus.TypeMethodCall, method, args...))
	if err = errors.Join(err, c.greet(to, from)); err != nil {
		return err
	}
	if _, err := to.Write(raw); err != nil {
		return err
	}
	for job := godbus.ObjectPath(""); ; {
		if raw, err = readMessage(from); err != nil {
			return err
		}
		switch m := decode(raw); {
		case m == nil:
		case m.Type == godbus.TypeError:
			if method == "ResetFailedUnit" && m.Headers[godbus.FieldErrorName].Value() == systemdName+".NoSuchUnit" {
				return nil // systemd keeps every failed unit loaded
			}
			return jobError(fmt.Sprint(m.Body...))
		case m.Type == godbus.TypeMethodReply && len(m.Body) == 0:
			return nil
		case m.Type == godbus.TypeMethodReply:
			job, _ = m.Body[0].(godbus.ObjectPath)
		case m.Headers[godbus.FieldMember].Value() == "JobRemoved" && len(m.Body) == 4 && m.Body[1] == job:
			switch result := fmt.Sprint(m.Body[3]); result {
			case "done", "skipped":
				return nil
			case "invalid":
				return jobError("not active")
			default:
				return jobError(result)
			}
		}
	}
}

func managerMessage(kind godbus.Type, member string, body ...any) *godbus.Message {
	return &godbus.Message{Type: kind, Body: body, Headers: map[godbus.HeaderField]godbus.Variant{
		godbus.FieldPath:      godbus.MakeVariant(managerPath),
		godbus.FieldInterface: godbus.MakeVariant(managerInterface),
		godbus.FieldMember:    godbus.MakeVariant(member),
		godbus.FieldSignature: godbus.MakeVariant(godbus.SignatureOf(body...)),
	}}
}

// reply answers a call with the failures, or with body if there are none.
func (c *client) reply(call *godbus.Message, failures []string, body ...any) error {
	m := &godbus.Message{Type: godbus.TypeMethodReply, Flags: godbus.FlagNoReplyExpected, Body: body,
		Headers: map[godbus.HeaderField]godbus.Variant{godbus.FieldReplySerial: godbus.MakeVariant(call.Serial())}}
	if len(failures) > 0 {
		m.Type, m.Body = godbus.TypeError, []any{strings.Join(failures, "; ")}
		m.Headers[godbus.FieldErrorName] = godbus.MakeVariant("org.freedesktop.DBus.Error.Failed")
	}
	m.Headers[godbus.FieldSignature] = godbus.MakeVariant(godbus.SignatureOf(m.Body...))
	raw, err := encode(m)
	if err != nil {
		return err
	}
	return c.say(raw)
}

// meansThisNode applies found.meansThisNode to the client.
func (c *client) meansThisNode(f found) bool {
	var peer *unix.Ucred
	err := sys.Control(c.conn.(*net.UnixConn), func(fd int) (err error) {
		peer, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		return err
	})
	if err != nil {
		return false
	}
	environ, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", peer.Pid))
	cgroup, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", peer.Pid))
	return f.meansThisNode(string(environ), string(cgroup))
}

// meansThisNode reports whether a process with these files in /proc addresses only the local instance of a unit. It
// does if it has api.LocalUnitsEnv, or if it belongs to a service that also runs on other nodes, such as logrotate.
func (f found) meansThisNode(environ, cgroup string) bool {
	if slices.Contains(strings.Split(environ, "\x00"), api.LocalUnitsEnv+"=1") {
		return true
	}
	return slices.ContainsFunc(strings.Split(strings.TrimSpace(cgroup), "/"), func(unit string) bool {
		name, _, _ := strings.Cut(stem(unit), "@")
		if path.Ext(unit) != ".service" || slices.Contains([]string{"ssh", "sshd", "user", "ssi"}, name) { // logins
			return false
		} else if f.placed(unit) {
			return copiesOf(f.Units[stem(unit)]) > 1
		}
		return f.Own || !f.single(unit)
	})
}
