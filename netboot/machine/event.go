package machine

import (
	"context"
	"net/netip"
	"time"

	"ssi/internal/errno"
	"ssi/internal/retry"
)

// event is what is to be written down about a machine.
type event struct {
	at     time.Time // since then it waits to be written
	asked  bool
	arch   string
	booted netip.Addr // it was sent a loader or kernel, at this address
	leased netip.Addr
}

// Booted notes that our servers sent a machine its loader or kernel: with that a
// boot begins. It does not wait.
func (a *Admission) Booted(mac MAC, ip netip.Addr) {
	a.queue(mac, func(e *event) { e.at, e.booted, e.leased = a.table.now(), ip.Unmap(), netip.Addr{} })
}

// Leased notes the address that a machine got in the course of its boot. It does
// not wait.
func (a *Admission) Leased(mac MAC, ip netip.Addr) {
	a.queue(mac, func(e *event) { e.leased = ip.Unmap() })
}

// queue notes an event for Run; those of one machine become one. When there are
// too many the event is lost: the machine asks again.
func (a *Admission) queue(mac MAC, f func(*event)) {
	a.mu.Lock()
	e, ok := a.events[mac]
	if !ok && len(a.events) >= maxEvents {
		a.mu.Unlock()
		return
	}
	if !ok {
		e.at = a.table.now()
	}
	f(&e)
	a.events[mac] = e
	a.mu.Unlock()
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// Run writes down what the servers saw, until ctx ends. What the cluster cannot take now is tried again for Window:
// a machine whose boot was forgotten would not be admitted.
func (a *Admission) Run(ctx context.Context) {
	for ctx.Err() == nil {
		mac, e, ok := a.event()
		if !ok {
			select {
			case <-ctx.Done():
			case <-a.wake:
			}
			continue
		}
		err := a.write(ctx, mac, e)
		if err != nil && ctx.Err() == nil {
			a.log.Warn("cannot record a boot event", "op", "machine", "mac", mac.String(), "err", err)
		}
		again := err != nil && !errno.Is(err, errno.Invalid) && !errno.Is(err, errno.Full) &&
			a.table.now().Sub(e.at) < Window
		a.mu.Lock()
		if !again && a.events[mac] == e { // else there is news already
			delete(a.events, mac)
		}
		a.mu.Unlock()
		if again {
			_ = retry.Pause(ctx, firstPause)
		}
	}
}

// event is any of those that are to be written down.
func (a *Admission) event() (mac MAC, e event, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for mac, e = range a.events {
		return mac, e, true
	}
	return mac, e, false
}

// write writes one event down, until the deadline of one call. What the table refuses is no error: that is its answer.
func (a *Admission) write(ctx context.Context, mac MAC, e event) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if e.asked && a.mayWriteUnknown(mac) {
		err := a.table.asked(ctx, mac, e.arch)
		if err == nil {
			_, err = a.table.reg.View(ctx) // wait until this node sees it: its boot is written next
		}
		if err != nil {
			return err
		}
	}
	err := a.table.editBoot(ctx, mac, func(b Boot) (Boot, bool) {
		booted, leased := false, false
		if e.booted.IsValid() {
			b, booted = b.booted(e.booted, e.at)
		}
		if e.leased.IsValid() {
			b, leased = b.leased(e.leased)
		}
		return b, booted || leased
	})
	if errno.Is(err, errno.NotFound) { // one that nobody knows
		return nil
	}
	return err
}
