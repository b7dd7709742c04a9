package services_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
)

// keepConnecting makes one short connection after another until stop is called, which fails the test after any error.
func (o *outsider) keepConnecting(port int, letter string) (stop func()) {
	ctx, cancel := context.WithCancel(o.t.Context())
	var g errgroup.Group
	count, longest := 0, time.Duration(0)
	g.Go(func() error {
		for retry.Pause(ctx, 50*time.Millisecond) == nil {
			began := time.Now()
			if err := o.askOnce(port, letter); err != nil {
				return fmt.Errorf("connection %d, at %s: %w", count, began.Format("15:04:05.000"), err)
			}
			count, longest = count+1, max(longest, time.Since(began))
		}
		return nil
	})
	return func() {
		o.t.Helper()
		cancel()
		testkit.Must(o.t, g.Wait())
		o.t.Logf("%d connections; the longest took %v", count, longest)
	}
}

func (o *outsider) askOnce(port int, letter string) error {
	var conn net.Conn
	if err := o.Do(func() (err error) {
		conn, err = net.DialTimeout("tcp", net.JoinHostPort(o.vip, fmt.Sprint(port)), testkit.Patience)
		return err
	}); err != nil {
		return err
	}
	defer conn.Close()
	got, err := order(conn, "?", testkit.Patience)
	if err == nil && got != letter {
		err = fmt.Errorf("the answer is %q", got)
	}
	return err
}

// TestMachinesDrainLVS: no client of the virtual address sees an error while both director candidates are drained and
// rebooted in turn, each with the only server of a port.
func TestMachinesDrainLVS(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	s := newIdleVirtualSite(t)
	s.WaitOutput(s.First, "ssi cluster -v", "by direct routing")
	o := s.client
	director, _ := s.heard.after(t, 0)
	turns := []id.Node{5 - director, director} // the second director has just booted
	ports := map[id.Node]int{1: 7000, turns[0]: 7001, turns[1]: 7002}
	busy, idle := map[string]net.Conn{}, map[string]net.Conn{}
	for n, port := range ports {
		s.serve(n, port)
		busy[n.String()] = o.reach("tcp", port, n.String())[n.String()]
		idle[n.String()] = o.reach("tcp", port, n.String())[n.String()]
	}
	for _, n := range turns {
		var stops []func()
		for server, port := range ports {
			stops = append(stops, o.keepConnecting(port, server.String()))
		}
		for _, step := range []func(){
			func() { t.Log(s.Must(s.First, fmt.Sprint("ssi drain ", n))) },
			func() { s.nodes[n].Cut(); s.WaitOutput(s.First, fmt.Sprint("ssi clusternode_getstate ", n), "DOWN") },
			func() {
				s.nodes[n].Start()
				s.WaitOutput(s.First, fmt.Sprint("ssi clusternode_getstate ", n), "SHUTDOWN")
			},
			func() { t.Log(s.Must(s.First, fmt.Sprint("ssi undrain ", n))) },
		} {
			step()
			t.Logf("%s: a step for node %d is done", time.Now().Format("15:04:05.000"), n)
			o.works(fmt.Sprint("in the turn of node ", n), busy, "1", "2", "3")
		}
		s.ExpectLine(s.First, "ssi where_pid "+s.pids[n], n.String())
		for _, stop := range stops {
			stop()
		}
	}
	o.works("after the round", idle, "1", "2", "3")
}
