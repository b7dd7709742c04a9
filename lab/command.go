package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"ssi/applet"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/netboot/initramfs"
)

// Env is what the commands know of the world.
type Env struct {
	In, Out, Err *os.File
	// Initramfs says what the root of a machine has beside drivers; for --vm.
	Initramfs func() initramfs.Config
}

// commands is the state that the commands share.
type commands struct {
	env  Env
	name string // --name
}

// Command makes `ssi lab` with all of its verbs.
func Command(env Env) *cobra.Command {
	c := &commands{env: env}
	cmd := &cobra.Command{
		Use:   "lab COMMAND",
		Short: "a cluster of several nodes on this machine",
		Long: `lab runs a cluster on this machine. Each node uses kernel namespaces for its own
process tree, network, host name and disk, and runs ssi as PID 1. The host is not
changed, and nothing remains after the lab ends. Requires root.

Nodes are numbered from 1; node N has the address 10.85.0.N and the host name
nodeN. A node sees the host's files, except /tmp, /run and other mounts. Its
writes are private and are discarded with the lab.

With run --vm or up --vm, the nodes are virtual machines: node 1 creates the
cluster and boots the others over the network. The other commands are the same.`,
		Example: `  ssi lab run                            three nodes and a shell on the first
  ssi lab run -n 5 -- onall uname -n     a command on a cluster of five
  ssi lab run --vm -n 2                  the same with virtual machines
  ssi lab up; ssi lab sh 2; ssi lab down`,
		Args: applet.NeedSubcommand,
		RunE: func(*cobra.Command, []string) error { return nil },
	}
	cmd.PersistentFlags().StringVar(&c.name, "name", DefaultName, "name of the lab; several labs can run at once")
	cmd.AddCommand(c.run(), c.up(), c.down(), c.status(), c.sh(), c.exec(), c.logs(),
		c.machineOp("crash", "cut the power of a node",
			`crash simulates a power failure: it disconnects the node's network, then kills all
its processes. The disk is kept, and start turns the node on again.`, (*Lab).Crash),
		c.machineOp("start", "turn on a node that is off",
			`start turns a node on again after crash, or after it powered itself off.`, (*Lab).StartNode),
		c.machineOp("pause", "freeze a node",
			`pause freezes every process of a node. Other nodes see it as dead, and the node
itself is unaware of the pause. resume continues it.`, (*Lab).Pause),
		c.machineOp("resume", "resume a paused node", `resume continues a node that was frozen by pause.`,
			(*Lab).Resume),
		c.cut(), c.heal(), c.delay(), c.loss(), c.add(), c.web(), c.debian())
	return manual(cmd, applet.ExitPlain)
}

const (
	exitRun = "0 the program succeeded\nN the program's own exit status\n" +
		"126 the program was found and could not be run\n127 the program was not found\n" +
		"128+S the program was killed by signal S\n" +
		"255 the node went off or its daemon could not be reached, or the lab could not start\n2 usage error"
	exitExec = "0 the program succeeded\nN the program's own exit status\n" +
		"126 the program was found and could not be run\n127 the program was not found\n" +
		"128+S the program was killed by signal S\n" +
		"255 the node is or went off, its daemon could not be reached, or there is no such lab\n2 usage error"
)

func manual(cmd *cobra.Command, exit string) *cobra.Command {
	return applet.Manual(cmd, exit, "onnode(1)", "cluster(1)")
}

// verb makes a command that uses a running lab.
func (c *commands) verb(use, short, long, example string, min, max int,
	f func(context.Context, *Lab, []string) error) *cobra.Command {
	return manual(&cobra.Command{
		Use: use, Short: short, Long: long, Example: example, Args: applet.Args(min, max),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), unix.SIGINT, unix.SIGTERM, unix.SIGHUP)
			defer stop()
			l, err := Attach(ctx, c.name)
			if err != nil {
				return plain(err)
			}
			defer l.Close()
			return plain(f(ctx, l, args))
		},
	}, applet.ExitPlain)
}

func (c *commands) machineOp(name, short, long string, op func(*Lab, context.Context, id.Node) error) *cobra.Command {
	return c.verb(name+" NODE", short, long, "  ssi lab "+name+" 2", 1, 1,
		func(ctx context.Context, l *Lab, args []string) error {
			n, err := c.node(args[0])
			if err != nil {
				return err
			}
			return op(l, ctx, n)
		})
}

// node reads a node's number, or its host name.
func (c *commands) node(arg string) (id.Node, error) {
	n, err := id.ParseNode(strings.TrimPrefix(arg, "node"))
	if err != nil {
		return 0, applet.Usagef("%v", err)
	}
	return n, nil
}

// plain is an error without the name of the package in front: the command's own
// name stands there already.
func plain(err error) error {
	if err == nil || !strings.HasPrefix(err.Error(), "lab: ") {
		return err
	}
	return &trimmed{err}
}

type trimmed struct{ err error }

func (t *trimmed) Error() string { return strings.TrimPrefix(t.err.Error(), "lab: ") }
func (t *trimmed) Unwrap() error { return t.err }

// bytesOf reads a size: digits and K, M or G for powers of 1024.
func (c *commands) bytesOf(text string) (int64, error) {
	shift := 0
	digits := strings.TrimSuffix(strings.ToUpper(text), "B")
	if n := len(digits); n > 0 {
		if i := strings.IndexByte("KMGT", digits[n-1]); i >= 0 {
			shift, digits = 10*(i+1), digits[:n-1]
		}
	}
	v, err := strconv.ParseInt(digits, 10, 64)
	if err != nil || v <= 0 || v > 1<<(62-shift) {
		return 0, applet.Usagef("%q is not a size such as 64M or 2G", text)
	}
	return v << shift, nil
}

func (c *commands) up() *cobra.Command {
	var s startFlags
	cmd := manual(&cobra.Command{
		Use:   "up [-n N] [--name NAME]",
		Short: "start a lab and leave it running",
		Long: `up starts a lab and returns when all its nodes are UP, the voters are chosen and,
with --services, systemd answers on every node. The lab runs until ssi lab down,
or until the host shuts down.`,
		Example: `  ssi lab up -n 5
  ssi lab up --name other --disk 64M`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), unix.SIGINT, unix.SIGTERM, unix.SIGHUP)
			defer stop()
			o, err := s.options(c)
			if err != nil {
				return err
			}
			o.Detach = true
			start := time.Now()
			l, err := startReady(ctx, o)
			if err != nil {
				return plain(err)
			}
			state := "up"
			if o.NoWait {
				state = "starting"
			}
			_, err = fmt.Fprintf(c.env.Out,
				"lab %q is %s: %d nodes in %.1f s; next: `ssi lab%s sh 1`, `ssi lab%s down`\n", l.Name, state, o.Nodes,
				time.Since(start).Seconds(), nameFlag(c.name), nameFlag(c.name))
			return err
		},
	}, applet.ExitPlain)
	s.add(cmd)
	cmd.Flags().BoolVar(&s.NoWait, "no-wait", false, "return before the nodes are UP")
	return cmd
}

func (c *commands) down() *cobra.Command {
	var all bool
	cmd := manual(&cobra.Command{
		Use:   "down [--name NAME | --all]",
		Short: "end a lab",
		Long: `down ends a lab with all of its nodes and returns when nothing is left of it. It
also removes what is left of labs that were killed.`,
		Example: `  ssi lab down
  ssi lab down --all`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := precheck(); err != nil {
				return plain(err)
			}
			swept, err := Sweep()
			if err != nil {
				return plain(err)
			}
			for _, name := range swept {
				fmt.Fprintf(c.env.Out, "removed what was left of lab %q\n", name)
			}
			list := []string{c.name}
			if all {
				if list, err = List(cmd.Context()); err != nil {
					return plain(err)
				}
			} else if len(swept) > 0 && slices.Contains(swept, c.name) {
				return nil
			}
			for _, name := range list {
				l, err := Attach(cmd.Context(), name)
				switch {
				case all && errno.Is(err, errno.Unavailable): // it ended meanwhile
					continue
				case errno.Is(err, errno.Unavailable):
					return errno.New(errno.NotFound, "", 0,
						"no lab named %q is running; `ssi lab status` lists the labs", name)
				case err != nil:
					return plain(err)
				}
				if err := l.Down(cmd.Context()); err != nil {
					return plain(err)
				}
			}
			return nil
		},
	}, applet.ExitPlain)
	cmd.Flags().BoolVar(&all, "all", false, "end every lab of this machine")
	return cmd
}

func (c *commands) status() *cobra.Command {
	var asJSON bool
	cmd := manual(&cobra.Command{
		Use:   "status [--name NAME] [--json]",
		Short: "show the labs of this machine",
		Long: `status shows every lab on this machine, or the one selected by --name: the power
state of its nodes (on, off, paused) and its network faults. To see cluster
membership, run cluster(1) on a node.`,
		Example: `  ssi lab status
  ssi lab exec 1 cluster`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := precheck(); err != nil {
				return plain(err)
			}
			list := []string{c.name}
			if !cmd.Flags().Changed("name") {
				var err error
				if list, err = List(cmd.Context()); err != nil {
					return plain(err)
				}
			}
			all := []Status{}
			for _, name := range list {
				l, err := Attach(cmd.Context(), name)
				if err != nil {
					return plain(err)
				}
				st, err := l.Status(cmd.Context())
				if err != nil {
					return plain(err)
				}
				all = append(all, st)
			}
			if asJSON {
				return applet.PrintJSON(c.env.Out, all)
			}
			return c.printStatus(all)
		},
	}, applet.ExitPlain)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print everything as JSON")
	return cmd
}

func (c *commands) printStatus(all []Status) error {
	if len(all) == 0 {
		_, err := fmt.Fprintln(c.env.Out, "no lab is running: `ssi lab run` starts one")
		return err
	}
	tw := tabwriter.NewWriter(c.env.Out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, "LAB\tNODE\tSTATE\tADDR\tSINCE\tBOOTS\tWHY")
	for _, st := range all {
		for _, n := range st.Nodes {
			fmt.Fprintf(tw, "%s\t%d\t%s\t%s\t%s\t%d\t%s\n", st.Name, n.Node, n.State, n.Addr,
				time.Since(n.Since).Truncate(time.Second), n.Boots, n.Cause)
		}
	}
	err := tw.Flush()
	for _, st := range all {
		for _, f := range st.Faults {
			_, perr := fmt.Fprintf(c.env.Out, "%s: %s\n", st.Name, f)
			err = errors.Join(err, perr)
		}
	}
	return err
}

// String tells a fault in words.
func (f Fault) String() string {
	var what []string
	if f.Cut {
		what = append(what, "cut")
	}
	if f.Delay > 0 {
		what = append(what, "delayed by "+f.Delay.String())
	}
	if f.Loss > 0 {
		what = append(what, fmt.Sprintf("%g%% lost", f.Loss*100))
	}
	if f.MTU > 0 {
		what = append(what, fmt.Sprintf("packets over %d bytes lost", f.MTU))
	}
	where := fmt.Sprintf("node %d to node %d", f.From, f.To)
	if f.To == 0 {
		where = fmt.Sprintf("node %d, in and out", f.From)
	}
	return where + ": " + strings.Join(what, ", ")
}
