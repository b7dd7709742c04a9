package applet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/service"
)

func newService(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "service [COMMAND]",
		Long: `service shows and changes where services run. A service with a placement runs on
the nodes that the placement allows, and fails over if its node leaves. Other
services run on every node or, with a shared root, on the node that serves the
root, depending on the service. Without a command, it lists the placed services.`,
		Example: `  ssi service
  ssi service place redis-server any
  ssi service move redis-server 3
  ssi service why cron`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error { return listServices(cmd, env) },
	}
	cmd.Flags().Bool("json", false, "print all details as JSON")
	cmd.AddCommand(serviceList(env), servicePlace(env), serviceMove(env), serviceWhy(env), serviceRun(env),
		serviceRemove(env), serviceUnplace(env))
	return Manual(cmd, ExitPlain, "ssi-services(1)", "ssi-mounts(1)")
}

func serviceList(env *Env) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use: "ls [--all]", Short: "list placed services, or all running services",
		Long: `ls lists the services that have a placement, and the nodes where they may run now.
With --all, it lists every running or failed service and its nodes.`,
		Example: `  ssi service ls --all
  ssi service ls --json | jq .held`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if all {
				return listUnits(cmd, env)
			}
			return listServices(cmd, env)
		},
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "list all running or failed services on all nodes")
	cmd.Flags().Bool("json", false, "print all details as JSON")
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}

// readServices reads where services run; it fails if the cluster places none.
func readServices(ctx context.Context, env *Env) (s api.ServiceState, err error) {
	err = readKey(ctx, env, api.KeyServices, &s)
	if err == nil && len(s.Nodes) == 0 {
		err = errno.New(errno.Unavailable, "", 0,
			"no node runs services that the cluster can place: set `services = true` in [machine] of ssi.toml")
	}
	return s, err
}

func listServices(cmd *cobra.Command, env *Env) error {
	s, err := readServices(cmd.Context(), env)
	if err != nil {
		return err
	}
	return output(cmd, env, s, func(w io.Writer) {
		if len(s.Units) == 0 {
			fmt.Fprintln(w, "No service has a placement; set one with `ssi service place SERVICE any`.")
			return
		}
		failures := map[string]int{}
		for _, f := range s.Failures {
			failures[f.Service] += f.Count
		}
		endRow := func(count any) {
			if len(failures) > 0 {
				fmt.Fprint(w, "\t", count)
			}
			fmt.Fprintln(w)
		}
		fmt.Fprint(w, "SERVICE\tPLACE\tON\tADDRESS")
		endRow("FAILURES")
		for _, name := range slices.Sorted(maps.Keys(s.Units)) {
			u, label := s.Units[name], name
			if name == api.ServiceOthers {
				label = "(all others)"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s", label, u.Place, numbers(s.Held[name]), orDash(u.Address))
			endRow(failures[name])
		}
	})
}

// numbers is numbers of nodes on one line.
func numbers(nodes []id.Node) string {
	var b []string
	for _, n := range slices.Sorted(slices.Values(nodes)) {
		b = append(b, n.String())
	}
	return orDash(strings.Join(b, ","))
}

// resolvePlace replaces the name of a node by its number.
func resolvePlace(ctx context.Context, env *Env, text string) string {
	if _, err := service.ParsePlace(text); err != nil {
		if n, err := nodeArg(ctx, env, text); err == nil {
			return n.String()
		}
	}
	return text
}

// printFailures prints the recent failures of a service and its followers, and why it has moved.
func printFailures(w io.Writer, s *api.ServiceState, name string) {
	to, reason := s.Moved[name], "manually"
	for _, f := range s.Failures {
		who, whose := "it", ""
		if s.Follows[f.Service] == name {
			who, whose = f.Service, " of "+f.Service
		} else if f.Service != name {
			continue
		}
		fmt.Fprintf(w, "Failures%s on node %d: %d, the last at %s: %s.\n", whose, f.Node, f.Count,
			f.Last.Local().Format(time.DateTime), printable(f.Cause))
		if f.MovedTo == to {
			reason = fmt.Sprintf("because %s failed on node %d", who, f.Node)
		}
	}
	if to != 0 && s.Follows[name] == "" {
		fmt.Fprintf(w, "It was moved to node %d %s.\n", to, reason)
	}
}

// printGroup prints which services move with a service, and whether it was stopped.
func printGroup(w io.Writer, s *api.ServiceState, name string) {
	if group := service.Group(s, name); group[0] != name {
		fmt.Fprintf(w, "It follows %s because of a dependency.\n", group[0])
	} else if len(group) > 1 {
		fmt.Fprintf(w, "It takes along %s.\n", strings.Join(group[1:], ", "))
	}
	if at, stopped := s.Stopped[name+".service"]; stopped {
		fmt.Fprintf(w, "It was stopped at %s, and stays stopped until `systemctl start %s`.\n",
			at.Local().Format(time.DateTime), name)
	}
}

func servicePlace(env *Env) *cobra.Command {
	var u api.ServiceUnit
	var check service.Check
	cmd := &cobra.Command{
		Use:   "place SERVICE PLACE",
		Short: "set where a service runs",
		Long: `place sets the placement of a service in a drop-in file for its unit, and waits
until the service runs there. PLACE is one of:
  any     one node, with failover to another
  any=2   that number of nodes
  init    the leader
  here    the node that has the root on its disk
  every   every node, independently
  3       node 3 only; a node's name works too
A service placed on one node never runs twice: it starts only after it is known to
have stopped elsewhere. A service that fails is restarted, and one placed on any
node moves if that does not help. Requires root.`,
		Example: `  ssi service place redis-server any
  ssi service place nginx every --check http://localhost/
  ssi service place postgresql@15-main any --address 10.0.0.50/24 --data /srv/pg`,
		Args: Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, name := cmd.Context(), service.Name("", args[0])
			args[1] = resolvePlace(ctx, env, args[1])
			place, err := service.ParsePlace(args[1])
			if err != nil {
				return Usagef("%v", err)
			}
			s, err := readServices(ctx, env)
			if err != nil {
				return err
			}
			u.Place = args[1]
			file, err := service.WritePlace("", name, u, check)
			if err != nil {
				return notThere(cmd, err)
			}
			if err := errors.Join(service.PlaceFollowers(ctx), service.Reload(ctx)); err != nil {
				return fmt.Errorf("%s was written but not loaded: %w", file, err)
			}
			if done, err := alsoThere(cmd, env, &s, args); done || err != nil {
				return err
			}
			if place.Node != 0 && !slices.Contains(s.Nodes, place.Node) {
				fmt.Fprintf(env.Stdout, "%s will run on node %d, which runs no services now.\n", name, place.Node)
				return nil
			}
			if err = awaitPlace(ctx, env, name, args[1]); errors.Is(err, errIdle) {
				fmt.Fprintf(env.Stdout, "%v.\n", err)
				return nil
			}
			return err
		},
	}
	cmd.Flags().StringVar(&u.Address, "address", "",
		"`ADDRESS/LENGTH` that moves with the service, such as 10.0.0.50/24")
	cmd.Flags().StringVar(&u.Data, "data", "", "`DIRECTORY` that must be mounted before the service starts")
	cmd.Flags().StringVar(&check.Target, "check", "",
		"health `CHECK`: tcp:[HOST:]PORT, an HTTP URL or a shell command")
	cmd.Flags().DurationVar(&check.Interval, "check-interval", 0, "`TIME` between checks (default: 10s)")
	hereFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-service(1)", "ssi-services(1)")
}

func serviceRun(env *Env) *cobra.Command {
	var name, place string
	var c service.Command
	cmd := &cobra.Command{
		Use:   "run [OPTION…] [--] COMMAND [ARGUMENT…]",
		Short: "run a program as a service with restart and failover",
		Long: `run creates a service for a program, like OpenSSI's spawndaemon and keepalive. The
service starts now and whenever the cluster starts, restarts when it exits, and
fails over if its node leaves. Use its name with systemctl and journalctl, and
remove it with rm. Reusing a name replaces the earlier service. Requires root.`,
		Example: `  ssi service run --name web --user www-data --dir /srv/www python3 -m http.server
  ssi service run --place init /usr/local/bin/watch-the-house
  ssi service rm web`,
		Args: Args(1, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			place = resolvePlace(ctx, env, place)
			if _, err := service.ParsePlace(place); err != nil {
				return Usagef("%v", err)
			}
			path, err := exec.LookPath(args[0])
			if err == nil {
				path, err = filepath.Abs(path)
			}
			if err != nil {
				return notThere(cmd, err)
			}
			if name == "" {
				name = filepath.Base(path)
			}
			s, err := readServices(ctx, env)
			if err != nil {
				return err
			}
			c.Argv = append([]string{path}, args[1:]...)
			if err := service.MakeUnit("", name, c, place); err != nil {
				return err
			}
			if err := service.Reload(ctx); err != nil {
				return err
			}
			if done, err := alsoThere(cmd, env, &s, args); done || err != nil {
				return err
			}
			if _, replaced := s.Units[name]; replaced { // what runs is the old command
				systemctl(ctx, env, 0, "restart", name)
			}
			return awaitPlace(ctx, env, name, place)
		},
	}
	cmd.Flags().SetInterspersed(false)
	cmd.Flags().StringVar(&name, "name", "", "`NAME` of the service (default: the program's name)")
	cmd.Flags().StringVar(&place, "place", service.PlaceAny, "`PLACE` where it runs, as for ssi service place")
	cmd.Flags().StringVar(&c.User, "user", "", "run as `USER` (default: root)")
	cmd.Flags().StringVar(&c.Dir, "dir", "", "working `DIRECTORY` (default: /)")
	hereFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-service(1)", "onnode(1)")
}

func serviceRemove(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "rm SERVICE",
		Short:   "stop and remove a service created by run",
		Long:    `rm stops and removes a service created by ssi service run, wherever it runs.`,
		Example: `  ssi service rm web`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := service.Name("", args[0])
			s, err := readServices(cmd.Context(), env)
			if err != nil {
				return err
			}
			if err := service.RemoveUnit("", name); err != nil {
				return notThere(cmd, err)
			}
			if err := service.Reload(cmd.Context()); err != nil {
				return err
			}
			if done, err := alsoThere(cmd, env, &s, args); done || err != nil {
				return err
			}
			fmt.Fprintf(env.Stdout, "%s is removed and is stopping.\n", name)
			return nil
		},
	}
	hereFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}

func serviceMove(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move SERVICE NODE",
		Short: "move a service to another node",
		Long: `move stops a service, starts it on another node, and waits until it runs. It stays
there as long as that node is UP and it does not keep failing. Its placement must
be any or init. Requires root.`,
		Example: `  ssi service move redis-server 3`,
		Args:    Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, name := cmd.Context(), service.Name("", args[0])
			to, err := nodeArg(ctx, env, args[1])
			if err != nil {
				return err
			}
			before, err := readServices(ctx, env)
			if err != nil {
				return err
			}
			group := service.Group(&before, name)
			running := activeUnits(ctx, env, group)
			order := api.ServiceMoveParams{Service: name, Node: to}
			if _, err := Call[struct{}](ctx, env, api.MethodServiceMove, order); err != nil {
				return err
			}
			var failed api.ServiceFailure
			held, err := awaitService(ctx, env, name, func(s *api.ServiceState) bool {
				for _, member := range group {
					if f := s.FailureOn(member, to); f.MovedTo != 0 {
						failed = f
					}
				}
				return slices.Contains(s.Held[name], to) || failed.MovedTo != 0
			})
			if failed.MovedTo != 0 {
				return fmt.Errorf("%s failed on node %d and was moved to node %d: %s; see `ssi journal -u %[1]s`",
					failed.Service, to, failed.MovedTo, printable(failed.Cause))
			}
			if err != nil {
				return err
			}
			if err := startAgain(ctx, env, to, running); err != nil { // an older node starts only enabled units
				return err
			}
			return tellService(ctx, env, name, held)
		},
	}
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}

func serviceWhy(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "why SERVICE",
		Short:   "explain why a service runs where it does",
		Long:    `why shows where a service runs, which file places it, and which nodes can run it.`,
		Example: `  ssi service why redis-server`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := readServices(cmd.Context(), env)
			if err != nil {
				return err
			}
			name := service.Name("", args[0])
			u, placed := s.Units[name]
			switch {
			case placed:
				where, idle := "runs on node "+numbers(s.Held[name]), idleNodes(cmd.Context(), env, name, s.Held[name])
				if len(s.Held[name]) == 0 {
					where = "runs nowhere, because no node that its placement allows is UP"
				} else if len(idle) > 0 {
					where = "is placed on node " + numbers(s.Held[name])
				}
				fmt.Fprintf(env.Stdout, "%s %s: %s says %q.\n", name, where, u.From, u.Place)
				if len(idle) > 0 {
					fmt.Fprintf(env.Stdout, "It is not running on node %s.\n", numbers(idle))
				}
				if err := groupFailure(&s, name); err != nil {
					fmt.Fprintf(env.Stdout, "%v.\n", err)
				}
				printGroup(env.Stdout, &s, name)
				printFailures(env.Stdout, &s, name)
				fmt.Fprintf(env.Stdout, "Nodes %s run services.\n", numbers(s.Nodes))
			case !service.Installed("", name):
				return errno.New(errno.NotFound, "", 0,
					"no service is called %q: `systemctl list-unit-files` lists them", name)
			case service.OnEveryNode(name):
				fmt.Fprintf(env.Stdout,
					"%s runs on every node: it is a per-machine service with no placement.\n",
					name)
			case len(s.Held[api.ServiceOthers]) > 0:
				fmt.Fprintf(env.Stdout,
					"%s runs on node %s, the leader, which is the default for services with no placement.\n", name,
					numbers(s.Held[api.ServiceOthers]))
			default:
				fmt.Fprintf(env.Stdout, "%s runs on the node that serves the root: it has no placement.\n", name)
			}
			return nil
		},
	}
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}
