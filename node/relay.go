package node

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"sync"

	"ssi/cfs"
	"ssi/init/world"
	"ssi/internal/id"
	"ssi/service"
)

// RelayStdio is the argument of the role relay that has it serve one client, that of another node.
const RelayStdio = "stdio"

// RelayBus has it serve the systemctl(1) of a user that has started it.
const RelayBus = "bus"

// RelayWhere and a unit have it print the other node where that runs, if it does.
const RelayWhere = "where"

// RelayNodes and a unit make it print the nodes of service.NodesOf.
const RelayNodes = "nodes"

// stampEnv has the service.Stamp of that node.
const stampEnv = "SSI_UNITS"

// RunRelay is the role relay.
func RunRelay(args []string) int {
	if len(args) == 2 && args[0] == RelayNodes {
		for _, n := range service.NodesOf(args[1]) {
			fmt.Println(n)
		}
		return 0
	}
	if len(args) == 2 {
		if n := service.NodeOf(args[1]); n != 0 {
			fmt.Println(n)
		}
		return 0
	}
	exe, err := os.Executable()
	if err != nil {
		exe = "/sbin/ssi"
	}
	ctx, cancel := context.WithCancel(context.Background())
	var guard sync.WaitGroup
	defer guard.Wait()
	defer cancel()
	if slices.Contains(args, world.ArgGuard) {
		guard.Go(func() { service.Guard(ctx, func(err error) { fmt.Fprintln(os.Stderr, err) }) })
	}
	far := func(n id.Node) *exec.Cmd {
		cmd := exec.Command(exe, "onnode", n.String(), "/sbin/ssi", world.RelayRole, RelayStdio)
		cmd.Dir, cmd.Env = "/", append(os.Environ(), stampEnv+"="+service.Stamp())
		return cmd
	}
	switch {
	case slices.Contains(args, RelayStdio):
		err = serveOther(ctx)
	case slices.Contains(args, RelayBus):
		var conn net.Conn
		if conn, err = net.FileConn(os.Stdin); err == nil {
			service.RelayBus(conn, far)
		}
	default:
		err = service.RunRelay(far)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", world.RelayRole, err)
		return 1
	}
	return 0
}

// serveOther passes on the orders of another node. A package that is installed there starts its service at once: what
// that needs must be here first.
func serveOther(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return service.Stdio(service.BusSocket, os.Stdin, os.Stdout)
	}
	if service.Behind(os.Getenv(stampEnv)) {
		_ = cfs.ShareLogs() // the node daemon there tries it too, and says why not
		if err := service.Reload(ctx); err != nil {
			return err
		}
	}
	_ = service.CreateRuntimeFiles(ctx) // the node daemon reports a failure
	return service.Stdio(service.HereSocket, os.Stdin, os.Stdout)
}
