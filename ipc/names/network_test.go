package names

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// world is a simulated cluster that runs real tables, in the fake time of package synctest.
type world struct {
	t   *testing.T
	ctx context.Context
	wg  sync.WaitGroup

	mu       sync.Mutex
	chance   *rand.Rand
	lossy    bool
	epoch    id.Epoch
	members  map[id.Node]id.Incarnation // at that epoch
	machines map[id.Node]*machine
}

type machine struct {
	names  map[string]bool // in its kernel
	view   iod.View
	cut    bool // it reaches only other machines that are cut off
	leased bool
	daemon *daemon
}

// daemon is one run of iod, and implements network.
type daemon struct {
	*machine
	w        *world
	self     id.Node
	ctx      context.Context
	kill     context.CancelFunc
	table    *Table
	handlers map[string]ics.Handler
}

// newWorld starts nodes 1 to n, of which those in old have no index.
func newWorld(t *testing.T, seed uint64, n id.Node, old ...id.Node) *world {
	ctx, cancel := context.WithCancel(context.Background())
	w := &world{t: t, ctx: ctx, chance: rand.New(rand.NewPCG(seed, 0)), epoch: 1,
		members: map[id.Node]id.Incarnation{}, machines: map[id.Node]*machine{}}
	t.Cleanup(func() {
		cancel()
		w.wg.Wait()
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	for self := range n {
		w.members[self+1] = 1
	}
	for self := range n {
		w.machines[self+1] = &machine{names: map[string]bool{}, view: w.viewOf(self + 1), leased: true}
		w.restart(self+1, slices.Contains(old, self+1))
	}
	return w
}

func (w *world) viewOf(self id.Node) iod.View {
	v := iod.View{Epoch: w.epoch, Own: w.members[self]}
	for _, n := range slices.Sorted(maps.Keys(w.members)) {
		v.Members = append(v.Members, iod.Member{Node: n, Incarnation: w.members[n]})
	}
	return v
}

// restart replaces the daemon of a node. w.mu is held.
func (w *world) restart(self id.Node, old bool) {
	m := w.machines[self]
	if m.daemon != nil {
		m.daemon.kill()
	}
	d := &daemon{machine: m, w: w, self: self, handlers: map[string]ics.Handler{}}
	d.ctx, d.kill = context.WithCancel(w.ctx)
	var r *record
	if !old {
		r = newRecord(stamp(time.Now().UnixNano()))
	}
	d.table = newTable(self, d, "test", Source{Moves: true,
		Local: func(name string) (_ []byte, ok bool) {
			w.do(func() { ok = m.names[name] })
			return nil, ok
		},
		List: func() (names []string, _ error) {
			w.do(func() { names = slices.Collect(maps.Keys(m.names)) })
			w.pause()
			return names, nil
		}}, r)
	if m.daemon = d; !old {
		w.wg.Go(func() { d.table.maintain(d.ctx) })
	}
}

// publish begins an epoch, which reaches each member after a delay. w.mu is held.
func (w *world) publish() {
	w.epoch++
	for _, n := range slices.Sorted(maps.Keys(w.members)) {
		m, v := w.machines[n], w.viewOf(n)
		w.wg.Go(func() {
			_ = retry.Pause(w.ctx, time.Duration(w.random(int(60*time.Millisecond))))
			w.do(func() {
				if !m.cut && m.view.Epoch < v.Epoch {
					m.view, m.leased = v, v.Own == w.members[n] // a node that was declared dead gets no lease
				}
			})
		})
	}
}

func (w *world) do(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) random(n int) (v int) {
	w.do(func() { v = w.chance.IntN(n) })
	return v
}

// pause waits for a random time. That is mostly short, so that other messages overtake a slow one.
func (w *world) pause() {
	longest := [...]time.Duration{100 * time.Microsecond, time.Millisecond, 30 * time.Millisecond}[w.random(21)/10]
	_ = retry.Pause(w.ctx, time.Duration(1+w.random(int(longest))))
}

func (d *daemon) View(context.Context) (v iod.View, _ error) {
	d.w.do(func() { v = d.view })
	return v, d.ctx.Err()
}

func (d *daemon) Current() (id.Epoch, id.Incarnation) {
	v, _ := d.View(d.ctx)
	return v.Epoch, v.Own
}

func (d *daemon) Leased() (leased bool) {
	d.w.do(func() { leased = d.leased })
	return leased
}

func (d *daemon) Abandoned(context.Context) bool      { return false }
func (d *daemon) Handle(method string, h ics.Handler) { d.handlers[method] = h }

type remoteKey struct{}

func (d *daemon) Caller(ctx context.Context) ics.Remote { return ctx.Value(remoteKey{}).(ics.Remote) }

func (d *daemon) session(n id.Node) (s iod.Session) {
	v, _ := d.View(d.ctx)
	if i := slices.IndexFunc(v.Members, func(m iod.Member) bool { return m.Node == n }); i >= 0 {
		s = iod.Session{Own: v.Own, Peer: v.Members[i].Incarnation}
	}
	return s
}

func (d *daemon) Try(ctx context.Context, n id.Node, try func(context.Context) error) error {
	before := d.session(n)
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		if now := d.session(n); now != before || now.Peer == 0 {
			return errno.New(errno.Unavailable, "", n, "%w", iod.ErrGone)
		}
		limited, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		err := try(limited)
		cancel()
		if kind := errno.KindOf(err); kind != errno.Unavailable && kind != errno.Stale && kind != errno.Fenced {
			return err
		}
	}
	return context.Cause(ctx)
}

// askedKey is the context key of a function that learns of each request.
type askedKey struct{}

// Send may lose the request or the reply, and may deliver the request after it has failed.
func (d *daemon) Send(ctx context.Context, n id.Node, method string, req, reply proto.Message) error {
	w := d.w
	if asked, ok := ctx.Value(askedKey{}).(func(id.Node)); ok {
		asked(n)
	}
	v, err := d.View(ctx)
	if err != nil {
		return err
	}
	b, _ := proto.Marshal(req)
	lost, result := errno.New(errno.Unavailable, "", n, "lost"), make(chan error, 1)
	var answer proto.Message
	w.wg.Go(func() {
		var err error
		w.pause()
		var to *daemon
		w.do(func() {
			if to = w.machines[n].daemon; to.cut != d.cut {
				err = lost
			}
		})
		epoch, _ := to.Current()
		switch h := to.handlers[method]; {
		case err != nil || v.Epoch <= epoch && to.session(d.self).Peer != v.Own:
			err = lost
		case h == nil:
			err = errno.New(errno.NotFound, "", n, "unknown method")
		default:
			serving, cancel := context.WithTimeout(to.ctx, 200*time.Millisecond)
			defer cancel()
			answer, err = h(context.WithValue(serving, remoteKey{}, ics.Remote{Node: d.self, Epoch: v.Epoch}), b)
		}
		if to.ctx.Err() != nil {
			err = lost
		}
		w.pause()
		result <- err
	})
	broken := false
	if w.do(func() { broken = w.lossy && w.chance.IntN(20) == 0 }); broken {
		return lost
	}
	select {
	case err := <-result:
		if err == nil {
			proto.Merge(reply, answer)
		}
		return err
	case <-ctx.Done():
		return lost
	}
}
