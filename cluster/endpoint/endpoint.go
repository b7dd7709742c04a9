// Package endpoint gives a daemon its own transport to the same daemon on other nodes. Its data then bypasses the node
// daemons, and its connections outlive them.
//
// Such a connection goes to the cluster port and begins with a byte that names the daemon (ics.Apart). The receiving
// node daemon passes the descriptor on. It also reports the membership, as a stream of plans (plan.go).
//
// The package has no goroutines and no locks.
package endpoint

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"ssi/cluster/ics"
	"ssi/cluster/pki"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// Config configures an Endpoint.
type Config struct {
	Self      id.Node
	StateDir  string // has the node's certificate
	FirstByte byte   // see ics.Transport.HandleApart
	Limits    ics.Limits
	Log       *slog.Logger
}

// Endpoint is a daemon's transport, with the credentials and the membership that it needs.
type Endpoint struct {
	// Transport reaches no node before the first Apply. The caller must close it.
	Transport *ics.Transport

	stateDir    string
	credentials *pki.Credentials
	revoked     atomic.Pointer[map[id.Node]time.Time]
	life        id.Incarnation // of the last plan
	epoch       id.Epoch       // of the last view
}

// New loads the node's certificate and creates the transport.
func New(c Config) (*Endpoint, error) {
	m, err := pki.Load(c.StateDir)
	if err != nil {
		return nil, err
	}
	e := &Endpoint{stateDir: c.StateDir}
	e.revoked.Store(new(map[id.Node]time.Time))
	e.credentials = pki.NewCredentials(m, func(who pki.Identity) bool {
		before := (*e.revoked.Load())[who.Node]
		return !before.IsZero() && !who.NotBefore.After(before)
	})
	e.Transport, err = ics.New(ics.Config{Self: c.Self, Log: c.Log, Credentials: e.credentials, Limits: c.Limits,
		Dial: func(ctx context.Context, addr string) (net.Conn, error) { return dial(ctx, addr, c.FirstByte) }})
	if err != nil {
		return nil, err
	}
	return e, nil
}

func dial(ctx context.Context, addr string, first byte) (net.Conn, error) {
	c, err := ics.DialTCP(ctx, addr)
	if err != nil {
		return nil, err
	}
	if _, err := c.Write([]byte{first}); err != nil { // the buffer of a new socket has room
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Apply passes a plan to the transport. It must not be called concurrently.
func (e *Endpoint) Apply(p Plan) {
	if e.life != 0 && e.life != p.Life { // the others have declared this node dead
		e.Transport.SetView(e.epoch, nil)
	}
	if e.life = p.Life; p.Serving.OK {
		e.epoch = p.Epoch
		e.revoked.Store(&p.Revoked)
		e.Transport.SetView(p.Epoch, p.Peers)
	}
	e.Transport.SetServing(p.Serving.OK, p.Serving.Cause)
}

// Follow passes the plans of the node daemon and its successors to take, which must call Apply. It also keeps the
// certificate current. It returns nil when ctx ends, and an error if the machine has become a different node.
func (e *Endpoint) Follow(ctx context.Context, take func(Plan)) error {
	var rotation uint64
	for range retry.Until(ctx, 10*time.Millisecond, 100*time.Millisecond) {
		c, err := api.Dial(ctx)
		if err != nil {
			continue
		}
		if m, err := pki.Load(e.stateDir); err == nil && !m.SameKey(e.credentials.Material()) {
			return errors.Join(errors.New("this machine has rejoined with a different certificate"), c.Close())
		}
		_ = c.Stream(ctx, methodPlan, struct{}{}, func(text json.RawMessage) error { // until the daemon exits
			var p Plan
			if err := json.Unmarshal(text, &p); err != nil {
				return err
			}
			if take(p); p.Rotation == rotation {
				return nil
			}
			m, err := pki.Load(e.stateDir)
			if err != nil || !m.SameKey(e.credentials.Material()) {
				return errors.Join(errors.New("cannot load the renewed certificate"), err) // the loop retries
			}
			rotation = p.Rotation
			e.use(m)
			return nil
		})
		_ = c.Close()
	}
	return nil
}

// Reload replaces the certificate with the one that is stored now, after Follow has failed.
func (e *Endpoint) Reload() error {
	m, err := pki.Load(e.stateDir)
	if err == nil {
		e.use(m)
	}
	return err
}

func (e *Endpoint) use(m pki.Material) {
	e.credentials.Set(m)
	e.Transport.Recheck()
}
