package applet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/service"
)

const (
	serviceTime = 2 * time.Minute // for a service to stop on one node and start on another
	servicePoll = 50 * time.Millisecond
)

// errIdle is the error about a service that is where it belongs, and was not started there or has ended.
var errIdle = errors.New("is not running")

// awaitPlace waits until a service is at its new place, and says so.
func awaitPlace(ctx context.Context, env *Env, name, text string) error {
	place, err := service.ParsePlace(text)
	if err != nil {
		return err
	}
	cluster, err := Status(ctx, env)
	if err != nil {
		return err
	}
	var root api.RootInfo
	if err := readKey(ctx, env, api.KeyRoot, &root); err != nil {
		return err
	}
	around := service.Around{Init: cluster.InitNode, Home: root.Node}
	if root.Outside {
		around.Home = 0
	}
	held, err := awaitService(ctx, env, name, func(s *api.ServiceState) bool {
		around.Able = s.Nodes
		want := service.Wanted(s, name, around)
		return s.Units[name].Place == text && len(s.Held[name]) >= min(max(place.Copies, 1), len(s.Nodes)) &&
			!slices.ContainsFunc(s.Held[name], func(n id.Node) bool { return !slices.Contains(want, n) })
	})
	if err != nil {
		return err
	}
	return tellService(ctx, env, name, held)
}

// awaitService waits until a service is where it shall be and its start has ended there, and returns those nodes.
func awaitService(ctx context.Context, env *Env, name string, there func(*api.ServiceState) bool) ([]id.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, serviceTime)
	defer cancel()
	for began, said := env.Now(), ""; ; {
		s, err := readServices(ctx, env)
		if err != nil {
			return nil, err
		}
		held, progress := s.Held[name], ""
		switch {
		case len(held) == 0:
			progress = "Waiting for the next node to load the unit …"
		case !there(&s):
			progress = fmt.Sprintf("Still running on node %s …", numbers(held))
		case slices.ContainsFunc(service.Group(&s, name), func(member string) bool {
			return !slices.Equal(s.Held[member], held) || len(s.Started[member]) < len(held)
		}):
			progress = fmt.Sprintf("Starting on node %s …", numbers(held))
		default:
			return held, groupFailure(&s, name)
		}
		if progress != said && env.Now().Sub(began) > 2*time.Second {
			said = progress
			fmt.Fprintln(env.Stderr, progress)
		}
		if err := retry.Pause(ctx, servicePoll); err != nil {
			return nil, errno.New(errno.Timeout, "", 0,
				"timed out waiting for %s to reach its placement (%s); see `ssi status`",
				name, orDash(s.Units[name].Place))
		}
	}
}

// startFailure is why a node that has a service could not start it.
func startFailure(s *api.ServiceState, name string) error {
	for _, n := range s.Held[name] {
		if why := s.Started[name][n]; why != "" {
			return fmt.Errorf("node %d could not %s; see `systemctl status %s`", n, printable(why), name)
		}
	}
	return nil
}

// groupFailure returns the startFailure of a service, or else that of a service that it takes along.
func groupFailure(s *api.ServiceState, name string) error {
	err := startFailure(s, name)
	for _, member := range service.Group(s, name) {
		if err == nil && s.Follows[member] == name {
			err = startFailure(s, member)
		}
	}
	return err
}

// idleNodes returns those of the nodes that are known not to run a placed service now.
func idleNodes(ctx context.Context, env *Env, name string, nodes []id.Node) (idle []id.Node) {
	facts, _ := Call[api.Facts](ctx, env, api.MethodFacts, struct{}{}) // without them, nothing is known
	for _, f := range facts.Nodes {
		runs := slices.ContainsFunc(f.Services, func(s api.ServiceStatus) bool {
			return s.Name == name && (s.Active == "active" || s.Active == "reloading")
		})
		if f.Services != nil && !runs && slices.Contains(nodes, f.Node) {
			idle = append(idle, f.Node)
		}
	}
	return idle
}

// activeUnits returns the active units of the named services.
func activeUnits(ctx context.Context, env *Env, names []string) (active []string) {
	var units []string
	for _, name := range names {
		units = append(units, name+".socket", name+".timer", name+".path", name+".service")
	}
	if len(units) == 0 {
		return nil
	}
	var out strings.Builder
	_, _ = env.Exec(ctx, ExecRequest{Name: "service", Dir: "/", Stdout: &out, Stderr: io.Discard,
		Argv: append([]string{"systemctl", "is-active", "--"}, units...)})
	for i, state := range strings.Fields(out.String()) {
		if state == "active" && i < len(units) {
			active = append(active, units[i])
		}
	}
	return active
}

// startAgain starts those of the units that are not active on a node.
func startAgain(ctx context.Context, env *Env, n id.Node, units []string) error {
	for _, unit := range units {
		if !systemctl(ctx, env, n, "is-active", unit) && !systemctl(ctx, env, n, "start", unit) {
			return fmt.Errorf("%s did not start again; see `systemctl status %[1]s`", unit)
		}
	}
	return nil
}

// tellService says where a service runs, if it does.
func tellService(ctx context.Context, env *Env, name string, held []id.Node) error {
	if !isActive(ctx, env, held[0], name) {
		if s, err := readServices(ctx, env); err == nil && !s.Stopped[name+".service"].IsZero() {
			fmt.Fprintf(env.Stdout, "%s is now placed on node %s, and stays stopped.\n", name, numbers(held))
			return nil
		}
		return fmt.Errorf("%s is now placed on node %s but %w: it has exited or is not enabled; "+
			"see `systemctl status %[1]s`",
			name, numbers(held), errIdle)
	}
	fmt.Fprintf(env.Stdout, "%s runs on node %s.\n", name, numbers(held))
	return nil
}

// isActive asks a node whether a service runs, or waits for a connection, a time or a file.
func isActive(ctx context.Context, env *Env, n id.Node, name string) bool {
	return systemctl(ctx, env, n, "is-active", name+".service", name+".socket", name+".timer", name+".path")
}

// systemctl reports whether that program succeeds on a node; 0 is this one.
func systemctl(ctx context.Context, env *Env, n id.Node, verb string, units ...string) bool {
	status, err := env.Exec(ctx,
		ExecRequest{Name: "service", Node: n, Dir: "/", Stdout: io.Discard, Stderr: io.Discard,
			Argv: append([]string{"systemctl", verb, "--"}, units...)})
	return status == 0 && err == nil
}
