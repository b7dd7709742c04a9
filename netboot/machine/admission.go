package machine

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/rate"
)

// Admission decides who may boot and admits machines, on the init node.
type Admission struct {
	table      *Table
	neighbours Neighbours
	log        *slog.Logger
	alarm      func(text string)

	wake chan struct{} // of capacity 1: there are events

	mu       sync.Mutex
	events   map[MAC]event
	machines rate.Each[MAC] // requests for admission of each
	phases   rate.Each[MAC]
	admits   rate.Bucket // requests for admission, all together
	progress rate.Bucket // phases, all together
	unknown  rate.Bucket // unknown machines that are written down
	alarms   rate.Bucket
}

// NewAdmission makes the admission of a node. alarm is called with what looks
// like an attack, besides the log and the table; it must not wait.
func NewAdmission(t *Table, n Neighbours, log *slog.Logger, alarm func(text string)) *Admission {
	// How often machines, and whoever pretends to be one, may ask.
	each := rate.Each[MAC]{Of: rate.Bucket{Burst: machineBurst, Every: time.Second / 2}, Max: maxRates, Replace: true}
	all := rate.Bucket{Burst: 64, Every: time.Second / 32}
	return &Admission{table: t, neighbours: n, log: log, alarm: alarm, wake: make(chan struct{}, 1),
		events: map[MAC]event{}, machines: each, phases: each, admits: all, progress: all,
		unknown: rate.Bucket{Burst: unknownBurst, Every: time.Second / 2},
		alarms:  rate.Bucket{Burst: 8, Every: 5 * time.Second}}
}

// Answer is what a server says to a machine that wants to boot.
type Answer struct {
	Boot    bool     // send it what it asks for
	Machine *Machine // what is known of it; nil if nothing is
	Why     string   // it is not booted: a line for its console
}

// Ask decides whether a machine that asks (DHCP, TFTP, HTTP) is booted. It does
// not wait. An unknown one is written down; it is known to all a moment later, and
// booted when it asks again if the next ones are added. arch is its architecture
// if it told, else "".
func (a *Admission) Ask(mac MAC, arch string) Answer {
	book, err := a.table.Book()
	if err != nil {
		return Answer{Why: "the cluster cannot read its table of machines: " + err.Error()}
	}
	m := book.Lookup(mac)
	switch {
	case m != nil && m.Standing == Known:
		return Answer{Boot: true, Machine: m}
	case m != nil && m.Standing == Denied:
		return Answer{Machine: m, Why: "an operator denied this machine (" + mac.String() + ")"}
	}
	a.queue(mac, func(e *event) { e.asked, e.arch = true, arch })
	return Answer{Machine: m, Why: "waits for approval; on any node: ssi node approve " + mac.String()}
}

// mayWriteUnknown limits how fast unknown machines change the table. One that
// waits is written down again only now and then.
func (a *Admission) mayWriteUnknown(mac MAC) bool {
	now := a.table.now()
	if book, err := a.table.Book(); err == nil && !book.next.open(now) {
		if m := book.Lookup(mac); m != nil && now.Sub(m.Asked) < time.Minute {
			return false
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.unknown.Take(now)
}

// Admit answers POST PathAdmit. remote is the address the request came from.
func (a *Admission) Admit(ctx context.Context, remote netip.Addr, body []byte) (status int, reply []byte) {
	req, err := parseRequest(body)
	if err != nil {
		return reject(http.StatusBadRequest, stateDenied, "the request is malformed: "+err.Error())
	}
	now := a.table.now()
	a.mu.Lock()
	ok := a.admits.Take(now) && a.machines.Take(req.MAC, now)
	_, busy := a.events[req.MAC]
	a.mu.Unlock()
	if !ok {
		return reject(http.StatusTooManyRequests, stateWait, "too many requests; waiting")
	}
	if busy { // its boot is not written down yet
		return reject(http.StatusOK, stateWait, "waiting for the cluster to record this boot")
	}
	d, sealed, err := a.admit(ctx, remote.Unmap(), req)
	if err != nil {
		a.log.Warn("a machine was not admitted", "op", "admit", "mac", req.MAC.String(),
			"peer", remote.String(), "err", err)
		return reject(http.StatusOK, stateWait, "the cluster cannot admit a node now: "+err.Error())
	}
	switch d.verdict {
	case verdictSame, verdictGrant:
		return http.StatusOK, mustJSON(answer{State: stateAdmitted, Sealed: sealed})
	case verdictAgain:
		return reject(http.StatusConflict, stateAgain, d.why)
	case verdictRefuse:
		return reject(http.StatusForbidden, stateDenied, d.why)
	}
	return reject(http.StatusOK, stateWait, d.why)
}

func reject(status int, state, why string) (int, []byte) {
	return status, mustJSON(answer{State: state, Why: printable(why, 2*maxText)})
}

func mustJSON(a answer) []byte {
	b, err := json.Marshal(a)
	if err != nil {
		panic("machine: an answer cannot be encoded: " + err.Error()) // no input reaches this
	}
	return b
}

// admit decides about a request and carries the decision out.
func (a *Admission) admit(ctx context.Context, remote netip.Addr, req request) (decision, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var fresh *credential // made in an earlier try that somebody was quicker than
	for range maxTries {
		view := a.table.reg.Stale()
		book, err := a.table.Book()
		if err != nil {
			return decision{}, nil, err
		}
		q := question{req: req, remote: remote, machine: book.Lookup(req.MAC), now: a.table.now()}
		mod := uint64(0)
		if q.machine != nil {
			q.node = a.table.cluster.State(q.machine.Node)
			if q.boot, mod, err = readBoot(view, q.machine.ID()); err != nil {
				return decision{}, nil, err
			}
			if q.neighbour, q.near, err = a.neighbours.Neighbour(remote); err != nil {
				return decision{}, nil, err
			}
		}
		d := decide(q)
		next := q.boot
		switch d.verdict {
		case verdictSame:
			return d, q.boot.Sealed, nil
		case verdictClaim:
			if _, err := seal(req, nil); err != nil {
				//nolint:nilerr // that is the answer
				return decision{verdictRefuse, "the request has an invalid key", ""}, nil, nil
			}
			next.Key, next.ID = req.Key, req.Boot
		case verdictGrant:
			if fresh == nil || fresh.node != q.machine.Node {
				if fresh, err = a.credential(ctx, req, q.machine.Node); err != nil {
					return decision{}, nil, err
				}
			}
			next.Sealed, next.Expires, next.Granted, next.ID = fresh.sealed, fresh.expires, fresh.node, req.Boot
			if next.First.IsZero() {
				next.First = q.now
			}
		default:
			if q.machine == nil {
				a.queue(req.MAC, func(e *event) { e.asked = true })
			}
			a.report(ctx, req.MAC, d.alarm)
			return d, nil, nil
		}
		err = a.table.putBoot(ctx, view, q.machine, mod, next)
		if err != nil && !errno.Is(err, errno.Exists) {
			return decision{}, nil, err
		}
		if err == nil && d.verdict == verdictGrant {
			a.log.Info("a machine is admitted", "op", "admit", "mac", req.MAC.String(), "node", fresh.node,
				"peer", remote.String())
			return d, next.Sealed, nil
		}
		if _, err := a.table.reg.View(ctx); err != nil { // wait until this node sees what was written
			return decision{}, nil, err
		}
	}
	return decision{}, nil, errno.New(errno.Unavailable, "admit", 0, "too many concurrent updates of %s", req.MAC)
}

// credential is a join file, sealed.
type credential struct {
	node    id.Node
	sealed  []byte
	expires time.Time
}

func (a *Admission) credential(ctx context.Context, req request, n id.Node) (*credential, error) {
	expires := a.table.now().Add(CredentialTTL)
	file, err := a.table.cluster.Credential(ctx, n, CredentialTTL)
	if err != nil {
		return nil, err
	}
	sealed, err := seal(req, file)
	return &credential{n, sealed, expires}, err
}

// report tells the operators what looks like an attack: in the log, in the table
// and to whoever asked to be told.
func (a *Admission) report(ctx context.Context, mac MAC, text string) {
	if text == "" {
		return
	}
	a.mu.Lock()
	ok := a.alarms.Take(a.table.now())
	a.mu.Unlock()
	if !ok {
		return
	}
	a.log.Error("a request for admission was refused", "op", "admit", "mac", mac.String(), "err", text)
	a.alarm(text)
	err := a.table.editBoot(ctx, mac, func(b Boot) (Boot, bool) {
		changed := b.Alarm != text
		b.Alarm = text
		return b, changed
	})
	if err != nil {
		a.log.Warn("cannot record an alarm", "op", "admit", "mac", mac.String(), "err", err)
	}
}

// Progress answers POST PathProgress: a machine says which phase its boot is in.
func (a *Admission) Progress(ctx context.Context, remote netip.Addr, body []byte) (status int, reply []byte) {
	p, err := parseProgress(body)
	if err != nil {
		return reject(http.StatusBadRequest, stateDenied, "the request is malformed: "+err.Error())
	}
	now := a.table.now()
	a.mu.Lock()
	ok := a.progress.Take(now) && a.phases.Take(p.MAC, now)
	a.mu.Unlock()
	if !ok {
		return reject(http.StatusTooManyRequests, stateWait, "too many requests")
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	foreign := false
	err = a.table.editBoot(ctx, p.MAC, func(b Boot) (Boot, bool) {
		if foreign = b.IP != remote.Unmap(); foreign {
			return b, false
		}
		return b.progress(p, now)
	})
	switch {
	case errno.Is(err, errno.NotFound), foreign:
		return reject(http.StatusForbidden, stateDenied, "no boot of "+p.MAC.String()+" at this address is known")
	case err != nil:
		return reject(http.StatusServiceUnavailable, stateWait, err.Error())
	}
	return http.StatusNoContent, nil
}
