package migrate

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"sync"
	"time"

	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/uring"
)

// An io_uring that has had many requests takes long to make, so the target starts on it before the freeze. The source
// sends a list of uring.Order as JSON. The target sends uringsBusy every second, and then uringsReady. It keeps the
// rings until the source hangs up. If any of this fails, the migration makes the rings itself, or reports why it
// cannot.
const (
	uringsBusy, uringsReady = 'b', 'r'

	maxUringOrders = 1 << 20 // bytes
	uringsLifetime = time.Hour
)

// prepareUrings returns when the target has prepared the slow rings of a group. end must follow the migration.
func (eng *Engine) prepareUrings(ctx context.Context, g group) (end func()) {
	orders := eng.slowUrings(g)
	if len(orders) == 0 {
		return func() {}
	}
	conn, err := eng.dial(ctx, g[0].To, protocol.ConnUrings)
	if err != nil {
		return func() {}
	}
	end = func() { _ = conn.Close() }
	defer context.AfterFunc(ctx, end)()
	defer context.AfterFunc(eng.ctx, end)()
	eng.log.Info("the target is preparing the io_uring of a process", "op", "migrate", "pid", orders[0].PID,
		"node", g[0].To, "requests", orders[0].Position)
	stream, reply := protocol.TimeoutConn{Conn: conn}, []byte{uringsBusy}
	for err = json.NewEncoder(stream).Encode(orders); err == nil && reply[0] == uringsBusy; {
		_, err = io.ReadFull(stream, reply)
	}
	return end
}

func (eng *Engine) slowUrings(g group) (orders []uring.Order) {
	if first := g[0]; first.DryRun || first.Fork || !first.Direct { // other streams are open, and would time out
		return nil
	}
	var pids []int32
	if g[0].Job {
		tree, _ := (&job{eng: eng, orders: g, recalled: eng.recalledRoot(g)}).tree() // the migration reports errors
		for _, c := range tree {
			pids = append(pids, c.Pid)
		}
	} else {
		for _, m := range g {
			pids = append(pids, int32(m.PID))
		}
	}
	for _, pid := range pids {
		orders = append(orders, image.SlowUrings(eng.loadInspector(), int(pid))...)
	}
	return orders
}

// serveUrings is the target's side of prepareUrings.
func (eng *Engine) serveUrings(conn net.Conn) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithTimeout(eng.ctx, uringsLifetime)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	var orders []uring.Order
	stream := protocol.TimeoutConn{Conn: conn}
	host, err := eng.host()
	if err != nil || json.NewDecoder(io.LimitReader(stream, maxUringOrders)).Decode(&orders) != nil {
		return
	}
	_ = conn.SetReadDeadline(time.Time{})
	tasks.Go(func() {
		_, _ = io.Copy(io.Discard, conn) // until either side hangs up
		cancel()
	})
	ready := make(chan struct{})
	tasks.Go(func() { reportUrings(stream, ready) })
	for _, o := range orders {
		if discard, err := host.Urings.Prepare(ctx, o); err == nil {
			defer discard()
		}
	}
	close(ready)
	<-ctx.Done()
}

// reportUrings keeps the source waiting until ready is closed, or the source has hung up.
func reportUrings(source io.Writer, ready <-chan struct{}) {
	for tick := time.Tick(time.Second); ; {
		select {
		case <-ready:
			_, _ = source.Write([]byte{uringsReady}) // otherwise the source stops waiting too
			return
		case <-tick:
			if _, err := source.Write([]byte{uringsBusy}); err != nil {
				return
			}
		}
	}
}
