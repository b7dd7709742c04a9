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

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/service"
)

func newService(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "service [COMMAND]",
		Long: `service tells and changes where services run. One that has a place runs there, and
elsewhere when its node is gone; all others run on every node or, if machines
share a root, on the node that has it, as it suits them. Without a command it
lists those that have a place.`,
		Example: `  ssi service
  ssi service place redis-server any
  ssi service move redis-server 3
  ssi service why cron`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error { return listServices(cmd, env) },
	}
	cmd.Flags().Bool("json", false, "print all that is known as JSON")
	cmd.AddCommand(serviceList(env), servicePlace(env), serviceMove(env), serviceWhy(env), serviceRun(env),
		serviceRemove(env))
	return Manual(cmd, ExitPlain, "ssi-services(1)", "ssi-mounts(1)")
}

func serviceList(env *Env) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use: "ls [--all]", Short: "list the services that have a place, or all that run",
		Long: `ls lists the services that have a place, and the nodes where they may run now.
With --all it lists every service that runs, or has failed, and on which nodes.`,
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
	cmd.Flags().BoolVarP(&all, "all", "a", false, "list all that run, or have failed, on any node")
	cmd.Flags().Bool("json", false, "print all that is known as JSON")
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}

// readServices reads where services run; it fails if the cluster places none.
func readServices(ctx context.Context, env *Env) (s api.ServiceState, err error) {
	err = readKey(ctx, env, api.KeyServices, &s)
	if err == nil && len(s.Nodes) == 0 {
		err = errno.New(errno.Unavailable, "", 0, "no node runs services that the cluster could place: "+
			"`services = true` in [machine] of ssi.toml has them run")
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
			fmt.Fprintln(w, "No service has a place of its own; `ssi service place SERVICE any` gives one.")
			return
		}
		fmt.Fprintln(w, "SERVICE\tPLACE\tON\tADDRESS")
		for _, name := range slices.Sorted(maps.Keys(s.Units)) {
			u, label := s.Units[name], name
			if name == api.ServiceOthers {
				label = "(all others)"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", label, u.Place, numbers(s.Held[name]), orDash(u.Address))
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

func servicePlace(env *Env) *cobra.Command {
	var u api.ServiceUnit
	cmd := &cobra.Command{
		Use:   "place SERVICE PLACE",
		Short: "say where a service runs",
		Long: `place says where a service runs from now on, by a file beside its unit, and waits
until it does. PLACE is
  any     one node; when that is gone, another one
  any=2   so many nodes
  init    the node that holds init
  here    the node that has the root on its disk
  every   every node, each for itself
  3       node 3 and no other
What runs on one node never runs twice: it is started when it has surely ended
elsewhere. Only root may do it.`,
		Example: `  ssi service place redis-server any
  ssi service place nginx every
  ssi service place postgresql@15-main any --address 10.0.0.50/24 --data /srv/pg`,
		Args: Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, name := cmd.Context(), service.Name("", args[0])
			place, err := service.ParsePlace(args[1])
			if err != nil {
				return Usagef("%v", err)
			}
			s, err := readServices(ctx, env)
			if err != nil {
				return err
			}
			u.Place = args[1]
			file, err := service.WritePlace("", name, u)
			if err != nil {
				return notThere(cmd, err)
			}
			if err := service.Reload(ctx); err != nil {
				return fmt.Errorf("%s is written, but not read: %w", file, err)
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
	cmd.Flags().StringVar(&u.Address, "address", "", "`ADDRESS/LENGTH` that goes with it, as 10.0.0.50/24")
	cmd.Flags().StringVar(&u.Data, "data", "", "`DIRECTORY` that must be mounted for it")
	hereFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-service(1)", "ssi-services(1)")
}

func serviceRun(env *Env) *cobra.Command {
	var name, place string
	var c service.Command
	cmd := &cobra.Command{
		Use:   "run [OPTION…] [--] COMMAND [ARGUMENT…]",
		Short: "have a program run for ever, somewhere",
		Long: `run makes a service of a program: it is started now and with the cluster, again
whenever it ends, and on another node when its own is gone. OpenSSI's spawndaemon
and keepalive did that. systemctl and journalctl know it by its name; rm ends it.
With the name of an earlier one it takes the place of that. Only root may do it.`,
		Example: `  ssi service run --name web --user www-data --dir /srv/www python3 -m http.server
  ssi service run --place init /usr/local/bin/watch-the-house
  ssi service rm web`,
		Args: Args(1, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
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
			_, replaced := s.Units[name]
			if err := service.MakeUnit("", name, c, place); err != nil {
				return err
			}
			if err := service.Reload(ctx); err != nil {
				return err
			}
			if done, err := alsoThere(cmd, env, &s, args); done || err != nil {
				return err
			}
			if replaced { // what runs is the old command
				systemctl(ctx, env, 0, "try-restart", name)
			}
			return awaitPlace(ctx, env, name, place)
		},
	}
	cmd.Flags().SetInterspersed(false)
	cmd.Flags().StringVar(&name, "name", "", "`NAME` of the service (default: that of the program)")
	cmd.Flags().StringVar(&place, "place", service.PlaceAny, "`PLACE` where it runs, as for ssi service place")
	cmd.Flags().StringVar(&c.User, "user", "", "`USER` as whom it runs (default: root)")
	cmd.Flags().StringVar(&c.Dir, "dir", "", "`DIRECTORY` in which it runs (default: /)")
	hereFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-service(1)", "onnode(1)")
}

func serviceRemove(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "rm SERVICE",
		Short:   "end and remove what run has made",
		Long:    `rm ends a service that ssi service run has made, wherever it runs, and removes it.`,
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
			fmt.Fprintf(env.Stdout, "%s is removed; it ends now.\n", name)
			return nil
		},
	}
	hereFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}

func serviceMove(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move SERVICE NODE",
		Short: "have a service run on another node",
		Long: `move stops a service and starts it on another node, and waits for that. It stays
there as long as that node is UP. The service needs a place that leaves a choice: any
or init. Only root may do it.`,
		Example: `  ssi service move redis-server 3`,
		Args:    Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, name := cmd.Context(), service.Name("", args[0])
			to, err := nodeArg(ctx, env, args[1])
			if err != nil {
				return err
			}
			ran := isActive(ctx, env, to, name)
			order := api.ServiceMoveParams{Service: name, Node: to}
			if _, err := Call[struct{}](ctx, env, api.MethodServiceMove, order); err != nil {
				return err
			}
			held, err := awaitService(ctx, env, name, func(s *api.ServiceState) bool {
				return slices.Contains(s.Held[name], to)
			})
			if err != nil {
				return err
			}
			if ran && !isActive(ctx, env, to, name) { // it is not enabled: somebody had started it
				systemctl(ctx, env, to, "start", name)
			}
			return tellService(ctx, env, name, held)
		},
	}
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}

func serviceWhy(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "why SERVICE",
		Short:   "tell why a service runs where it does",
		Long:    `why tells where a service runs, what says so, and which nodes could take it.`,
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
				where := "on node " + numbers(s.Held[name])
				if len(s.Held[name]) == 0 {
					where = "nowhere, for no node that its place allows is UP"
				}
				fmt.Fprintf(env.Stdout, "%s runs %s: %s says %q.\n", name, where, u.From, u.Place)
				if err := startFailure(&s, name); err != nil {
					fmt.Fprintf(env.Stdout, "%v.\n", err)
				}
				if to := s.Moved[name]; to != 0 {
					fmt.Fprintf(env.Stdout, "Somebody moved it to node %d.\n", to)
				}
				fmt.Fprintf(env.Stdout, "Nodes %s run services.\n", numbers(s.Nodes))
			case !service.Installed("", name):
				return errno.New(errno.NotFound, "", 0,
					"no service is called %q: `systemctl list-unit-files` lists them", name)
			case service.OnEveryNode(name):
				fmt.Fprintf(env.Stdout,
					"%s runs on every node, each for itself: it has no place, and is one that belongs to a machine.\n",
					name)
			case len(s.Held[api.ServiceOthers]) > 0:
				fmt.Fprintf(env.Stdout,
					"%s runs on node %s, which holds init, as all services do that have no place.\n", name,
					numbers(s.Held[api.ServiceOthers]))
			default:
				fmt.Fprintf(env.Stdout, "%s runs on the node of the root: it has no place.\n", name)
			}
			return nil
		},
	}
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}
