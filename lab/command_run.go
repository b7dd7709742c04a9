package lab

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"ssi/applet"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/pty"
)

// endGrace is how long a command may take to end after a signal that ends the
// lab.
const endGrace = 2 * time.Second

// startFlags are the options of commands that start a lab.
type startFlags struct {
	Options
	disk    string
	vm      bool
	machine VM
	changed func(flag string) bool
}

// consoleFlag adds --console.
func consoleFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().Bool("console", false, "bypass the node daemon and enter the node's namespaces directly")
}

func (s *startFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.IntVarP(&s.Nodes, "nodes", "n", 3, fmt.Sprintf("how many nodes, 1 to %d", MaxNodes))
	f.StringVar(&s.Profile, "profile", "",
		"timing profile of the cluster: fast, lan, wan (default fast; with --vm, or more than 20 nodes, lan)")
	f.StringVar(&s.disk, "disk", "512M", "size of each node's disk, which is kept in memory")
	f.StringArrayVar(&s.Share, "share", nil,
		"host directory of which each node gets a private copy; may be repeated")
	f.StringVar(&s.Root, "root", "",
		"root directory of a distribution for all nodes to share (/ for the host's); it is not modified")
	f.BoolVar(&s.Apart, "apart", false,
		"with --root: give each node its own copy, like separately installed machines")
	f.BoolVar(&s.CFS, "cfs", false,
		"share node 1's root (the host's, or --root) through the cluster file system")
	f.BoolVar(&s.NFS, "nfs", false, "with --vm and --root: share the root through NFS instead of CFS")
	f.BoolVar(&s.Services, "services", false,
		"with --root: also run the distribution's services under its systemd")
	f.Uint64Var(&s.Seed, "seed", 0, "seed for random packet loss")
	f.DurationVar(&s.Timeout, "timeout", 0,
		fmt.Sprintf("how long to wait until all nodes are UP (default %v, but at least %v per node; with --vm %v)",
			DefaultTimeout, nodeTimeout, VMTimeout))
	f.BoolVar(&s.vm, "vm", false, "use virtual machines (QEMU): node 1 boots the others over the network")
	f.StringVar(&s.machine.Kernel, "kernel", "",
		"with --vm: the kernel of the machines (default: the newest /boot/vmlinuz-* of Linux 6.12 or later)")
	f.StringVar(&s.machine.Modules, "modules", "",
		"with --vm: its modules (default: lib/modules/VERSION beside the boot directory of the kernel)")
	s.changed = f.Changed
}

func (s *startFlags) options(c *commands) (Options, error) {
	o := s.Options
	o.Name = c.name
	if o.Nodes < 1 || o.Nodes > MaxNodes {
		return o, applet.Usagef("%d nodes: a lab must have 1 to %d", o.Nodes, MaxNodes)
	}
	var err error
	if o.Disk, err = c.bytesOf(s.disk); err != nil {
		return o, err
	}
	if o.Root != "" {
		if o.Root, err = filepath.Abs(o.Root); err != nil {
			return o, err
		}
	}
	if o.Services && o.Root == "" {
		return o, applet.Usagef("--services needs --root: `ssi lab debian DIR` builds one")
	}
	if o.Apart && (o.Root == "" || s.vm) {
		return o, applet.Usagef("--apart requires --root and cannot be used with --vm")
	}
	if o.CFS && (o.Apart || len(o.Share) > 0) {
		return o, applet.Usagef("--cfs gives all nodes one root and cannot be used with --apart or --share")
	}
	if o.CFS && s.vm && o.Root == "" {
		return o, applet.Usagef("--cfs with --vm needs --root: virtual machines cannot see the host's files")
	}
	if o.NFS && (o.CFS || !s.vm || o.Root == "") {
		return o, applet.Usagef("--nfs requires --vm and --root, and cannot be used with --cfs")
	}
	if s.vm {
		for _, name := range []string{"disk", "share"} {
			if s.changed(name) {
				return o, applet.Usagef("--%s cannot be used with --vm: "+
					"virtual machines have their own storage and cannot see the host's files; "+
					"use --root to give them a distribution", name)
			}
		}
		o.VM = &s.machine
		o.VM.Initramfs = c.env.Initramfs
		return o, nil
	}
	if s.machine.Kernel != "" || s.machine.Modules != "" {
		return o, applet.Usagef("--kernel and --modules require --vm: other nodes run the host's kernel")
	}
	dir, _ := os.Getwd() // empty if it has been removed
	switch {
	case !unseen(dir):
	case o.Root == "" && !o.CFS:
		o.Share = append(o.Share, dir)
	case (o.Root == "" || o.Root == "/") && !o.Apart:
		fmt.Fprintf(c.env.Err,
			"lab: the nodes do not see the files in %s: a shared root omits /tmp and other file systems\n", dir)
	}
	return o, nil
}

// unseen reports whether the nodes would not see this directory and can be made
// to: it lies in /tmp or on another file system than the root.
func unseen(dir string) bool {
	var here, root unix.Stat_t
	if own(dir) || unix.Stat(dir, &here) != nil || unix.Stat("/", &root) != nil {
		return false
	}
	return here.Dev != root.Dev || strings.HasPrefix(dir, "/tmp/")
}

func (c *commands) run() *cobra.Command {
	var s startFlags
	var console *bool
	cmd := manual(&cobra.Command{
		Use:   "run [-n N] [--] [CMD [ARG…]]",
		Short: "start a lab, run a command on node 1, end the lab",
		Long: `run starts a lab, waits until all nodes are UP, runs CMD on node 1 with the
standard streams, terminal and signals of this process, and ends the lab. The exit
status is that of CMD. Without CMD it runs an interactive shell. It enters the node
as lab exec does.

CMD starts in the current directory; when the nodes cannot see that, each gets a
copy of its own, except with --cfs or --root.`,
		Example: `  ssi lab run
  ssi lab run -n 5 -- sh ./script.sh
  ssi lab run -- onall uname -n`,
		Args: applet.Args(0, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := s.options(c)
			if err != nil {
				return err
			}
			return c.runLab(cmd.Context(), o, *console, args)
		},
	}, exitRun)
	console = consoleFlag(cmd)
	cmd.Flags().SetInterspersed(false)
	s.add(cmd)
	return cmd
}

func (c *commands) runLab(ctx context.Context, o Options, console bool, args []string) (err error) {
	start, stop := signal.NotifyContext(ctx, unix.SIGINT, unix.SIGTERM, unix.SIGHUP)
	defer stop()
	began := time.Now()
	l, err := startReady(start, o)
	if err != nil {
		if start.Err() != nil {
			err = errno.New(errno.Other, "lab", 0, "interrupted before the nodes were UP; nothing is left of the lab")
		}
		fmt.Fprintf(c.env.Err, "lab run: %v\n", plain(err))
		return applet.StatusError(255)
	}
	if len(args) == 0 && pty.IsTerminal(c.env.In) {
		fmt.Fprint(c.env.Err, banner(os.Args[0], &o, time.Since(began)))
	}
	// From here on the signals are the command's.
	return c.runIn(ctx, l, 1, Cmd{Args: shellOr(args), Console: console}, stop, l.Close)
}

// shellOr is the command to run, by default an interactive shell.
func shellOr(args []string) []string {
	if len(args) > 0 {
		return args
	}
	return []string{"/bin/sh", "-c", "if command -v bash >/dev/null; then exec bash; fi; exec sh -i"}
}

// runIn runs a command in a node as if it were one here, calls end, and ends
// this program with the status of the command. ready is called when the signals
// are cared for.
func (c *commands) runIn(ctx context.Context, l *Lab, n id.Node, cmd Cmd, ready func(), end func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2)
	defer signal.Stop(signals)
	ready()
	pass, done := make(chan os.Signal, 8), make(chan struct{})
	defer func() { <-done }()
	go func() {
		defer close(done)
		forward(ctx, cancel, signals, pass)
	}()
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Signals = c.env.In, c.env.Out, c.env.Err, pass
	cmd.TTY = pty.IsTerminal(c.env.In) && pty.IsTerminal(c.env.Out)
	status, err := l.Run(ctx, n, cmd)
	interrupted := ctx.Err() != nil
	cancel()
	if eerr := end(); eerr != nil && err == nil {
		err = eerr
		status = 255
	}
	if err != nil && !interrupted {
		fmt.Fprintf(c.env.Err, "lab: %v\n", plain(err))
	}
	return applet.StatusError(status)
}

// forward passes signals on. One that means the end gives the command some time,
// then the end comes.
func forward(ctx context.Context, cancel func(), signals <-chan os.Signal, pass chan<- os.Signal) {
	var timeout <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-timeout:
			cancel()
		case sig := <-signals:
			if (sig == unix.SIGTERM || sig == unix.SIGHUP) && timeout == nil {
				timeout = time.After(endGrace)
			}
			select {
			case pass <- sig:
			default: // a command that takes none is not helped by more
			}
		}
	}
}

func (c *commands) exec() *cobra.Command {
	var console *bool
	cmd := manual(&cobra.Command{
		Use:   "exec [--console] NODE [--] CMD [ARG…]",
		Short: "run a command on a node",
		Long: `exec runs CMD on a node with the standard streams, terminal and signals of this
process, and exits with its status. It enters the node as a login does: the node
daemon starts CMD in the process space. This also works on a fenced node.

--console bypasses the daemon and enters the node's namespaces directly. CMD then
runs outside the process space.`,
		Example: `  ssi lab exec 2 ip addr
  ssi lab exec 3 -- sh -c 'dd if=/dev/zero of=/fill; rm /fill'
  ssi lab exec --console 3 cluster -v`,
		Args: applet.Args(2, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.execIn(cmd.Context(), args[0], *console, args[1:])
		},
	}, exitExec)
	cmd.Flags().SetInterspersed(false)
	console = consoleFlag(cmd)
	return cmd
}

func (c *commands) sh() *cobra.Command {
	var console *bool
	cmd := manual(&cobra.Command{
		Use:   "sh [--console] NODE",
		Short: "a shell on a node",
		Long: `sh runs an interactive shell on a node. Like exec, it enters the node as a login
does, or bypasses the node daemon with --console.`,
		Example: `  ssi lab sh 2`,
		Args:    applet.Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.execIn(cmd.Context(), args[0], *console, shellOr(nil))
		},
	}, exitExec)
	console = consoleFlag(cmd)
	return cmd
}

func (c *commands) execIn(ctx context.Context, node string, console bool, args []string) error {
	n, err := c.node(node)
	if err != nil {
		return err
	}
	if len(args) > 0 && args[0] == "--" {
		args = args[1:]
	}
	if len(args) == 0 {
		return applet.Usagef("a command is missing")
	}
	l, err := Attach(ctx, c.name)
	if err != nil {
		fmt.Fprintf(c.env.Err, "lab: %v\n", plain(err))
		return applet.StatusError(255)
	}
	if !console && l.lacksRoot(ctx, n) {
		fmt.Fprintf(c.env.Err, "lab: node %d does not have the shared root yet, so the command runs outside it\n", n)
	}
	return c.runIn(ctx, l, n, Cmd{Args: args, Console: console}, func() {}, l.Close)
}

func (c *commands) logs() *cobra.Command {
	var follow bool
	cmd := c.verb("logs NODE [-f]", "show the console of a node",
		`logs prints the output of a node's PID 1 and daemons, across restarts. The last
megabyte is kept.`, "  ssi lab logs 2 -f", 1, 1, func(ctx context.Context, l *Lab, args []string) error {
			n, err := c.node(args[0])
			if err != nil {
				return err
			}
			return l.Logs(ctx, n, follow, c.env.Out)
		})
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new output")
	return cmd
}

func (c *commands) add() *cobra.Command {
	return c.verb("add", "add a node", `add makes one more node, which gets a token from a node that is on and joins the
cluster. It prints the number of the new node.`, "  ssi lab add", 0, 0, func(ctx context.Context, l *Lab, _ []string) error {
		n, err := l.Add(ctx)
		if err != nil {
			return err
		}
		if err := l.Wait(ctx, DefaultTimeout); err != nil {
			return err
		}
		_, err = fmt.Fprintln(c.env.Out, n)
		return err
	})
}
