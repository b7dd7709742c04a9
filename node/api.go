package node

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync"

	"github.com/coreos/go-systemd/v22/daemon"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
)

// status is how the parts are; those that have nothing to tell are left out.
func (a *assembly) status() []api.PartInfo {
	var all []api.PartInfo
	for _, p := range a.parts {
		if p.Status == nil {
			continue
		}
		if s := p.Status(); s != (api.PartInfo{}) {
			s.Name = p.Name
			all = append(all, s)
		}
	}
	return all
}

// reports is what the nodes tell of their machines.
func (a *assembly) reports(ctx context.Context) map[id.Node]api.MachineReport {
	out := map[id.Node]api.MachineReport{}
	for n, b := range a.cluster.Machines(ctx) {
		if len(b) == 0 {
			continue // a node of an older version, or none that has a machine
		}
		r, err := api.ParseMachineReport(b)
		if err != nil {
			a.log.Warn("cannot parse a node's machine report", "op", "status", "peer", n, "err", err)
			continue
		}
		out[n] = r
	}
	return out
}

// listen takes or opens the local socket.
func (n *role) listen() error {
	if n.local != nil {
		return nil
	}
	if err := os.MkdirAll(keeper.RunDir, 0o755); err != nil {
		return err
	}
	l, err := n.keep.Listen("api", "unix", api.Socket)
	if err != nil {
		return fmt.Errorf("local socket: %w", err)
	}
	if err := os.Chmod(api.Socket, 0o666); err != nil { // who may do what is decided call by call
		return fmt.Errorf("local socket: %w", err)
	}
	n.local = l.(*net.UnixListener)
	// Where systemd started ssi as a service, it waits for this (sd_notify(3)). What
	// this process starts is no part of that.
	if _, err := daemon.SdNotify(true, daemon.SdNotifyReady); err != nil {
		n.log.Warn("cannot notify systemd of readiness", "op", "notify", "err", err)
	}
	return nil
}

// explain answers every local call with err until ctx ends.
func (n *role) explain(ctx context.Context, err error) {
	if lerr := n.listen(); lerr != nil {
		n.log.Error("start", "err", lerr)
		return
	}
	s := api.NewServer(n.log)
	s.Version = n.version
	s.HandleOther(func(context.Context, *api.Call) error {
		return errno.New(errno.Unavailable, "node", 0, "%w", err)
	})
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := s.Serve(n.local); err != nil {
			n.log.Error("start", "err", err)
		}
	})
	<-ctx.Done()
	s.Close()
	wg.Wait()
}
