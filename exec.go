package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/applet"
	"ssi/applet/early"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/invocation"
	"ssi/internal/pty"
	"ssi/vproc/ptrace"
	"ssi/vproc/rexec"
)

// execOn runs a command on a node for the applets.
func execOn(ctx context.Context, r applet.ExecRequest) (int, error) {
	opts := rexec.Options{Node: r.Node, Argv: r.Argv, Path: r.Path, Dir: r.Dir, Stdout: r.Stdout, Stderr: r.Stderr,
		TTY: rexec.TTYNever}
	if r.Node != 0 && len(r.Argv) > 0 && slices.Contains([]string{"systemctl", "service"}, filepath.Base(r.Argv[0])) {
		if err := os.Setenv(api.LocalUnitsEnv, "1"); err != nil { // the caller has chosen the node
			return 0, err
		}
	}
	if len(r.Env) > 0 {
		opts.Env = append(os.Environ(), r.Env...)
	}
	if r.Attach {
		opts.Stdin, opts.Stdout, opts.Stderr, opts.TTY = os.Stdin, os.Stdout, os.Stderr, rexec.TTYAuto
		if r.NoInput {
			opts.Stdin = nil
		}
		opts.Surrogate = len(r.Env) == 0 // else it wants another view, which this process does not have
		opts.Small, opts.Sent = new(r.Complaint()), early.Take()
	}
	if r.Attach || r.Wait {
		opts.Waiting = func(cause string) {
			if pty.IsTerminal(os.Stderr) {
				fmt.Fprintf(os.Stderr, "%s: waiting for node %d: %s\n", r.Name, r.Node, cause)
			}
		}
	}
	if r.Pin {
		if err := invocation.Pin(); err != nil {
			return 0, err
		}
	}
	status, err := rexec.Run(ctx, opts)
	if here, ok := errors.AsType[*rexec.Here](err); ok {
		return become(r, here.Node)
	}
	if err == nil && r.Attach && status.Signal != unix.Signal(0) {
		status.Exit()
	}
	return status.Number(), err
}

// become has this process run the command itself: node is the one it is on.
func become(r applet.ExecRequest, node id.Node) (status int, err error) {
	const notRun = 126 // as a shell says it
	if err := os.Setenv("SSI_NODE", node.String()); err != nil {
		return notRun, err
	}
	if r.Dir != "" {
		if err := os.Chdir(r.Dir); err != nil {
			return notRun, err
		}
	}
	if r.NoInput {
		null, err := unix.Open(os.DevNull, unix.O_RDONLY, 0)
		if err == nil {
			err = unix.Dup3(null, 0, 0)
		}
		if err != nil {
			return notRun, err
		}
		_ = unix.Close(null)
	}
	return applet.Become(r.Argv, os.Environ())
}

// statusNoOrder is the status of a surrogate that does not know what for: that of a
// program that was found and could not be run.
const statusNoOrder = 126

// runSurrogate is the role of a process that called rexecve for another node: it has
// the program run there and stands for it.
func runSurrogate(args []string) int {
	if len(args) == 0 {
		fmt.Fprintln(os.Stderr, "ssi: only rexecve starts this subprocess")
		return statusNoOrder
	}
	order, err := ptrace.TakeOrder(args[0])
	if err != nil {
		fmt.Fprintf(os.Stderr, "rexecve: %v\n", err)
		return statusNoOrder
	}
	path := string(order.Path)
	_ = os.WriteFile("/proc/self/comm", []byte(filepath.Base(path)), 0) // as execve(2) does; only lists show it
	if path == filepath.Base(path) {
		path = "./" + path // it is not to be looked up
	}
	status, err := execOn(context.Background(), applet.ExecRequest{
		Name: path, Node: order.Node, Path: path, Argv: append([]string{string(order.Arg0)}, args[1:]...),
		Attach: true,
	})
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", path, err)
	}
	return status
}
