package iod

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/wire"
)

const (
	// These suffixes name the two methods that HandleOnce adds to a method.
	slotSuffix, onceSuffix = "Slot", "Once"
	// maxIdleSlots is the maximum number of unused slots that are kept for one node.
	maxIdleSlots = 64
	// slotTries is the maximum number of slots that one request tries.
	slotTries = 16
)

// Once is like Call for a request that must not run twice. If iod on node n crashes during the call, Once fails
// and the request may have run.
func (h *Host) Once(ctx context.Context, n id.Node, method string, req, reply proto.Message) error {
	return h.callInSlot(ctx, n, method, req, reply, false)
}

// OnceUnlessRestarted is like Once, but repeats the request after a restart of the other node's iod.
func (h *Host) OnceUnlessRestarted(ctx context.Context, n id.Node, method string, req, reply proto.Message) error {
	return h.callInSlot(ctx, n, method, req, reply, true)
}

func (h *Host) callInSlot(ctx context.Context, n id.Node, method string, req, reply proto.Message,
	repeatable bool) (err error) {
	life := h.Life(n)
	for range slotTries {
		var head slotHeader
		head, err = h.takeSlot(ctx, n, method)
		switch older := errno.Is(err, errno.NotFound) && !errors.Is(err, ErrAbsent); {
		case older && repeatable:
			return h.Call(WithCaller(ctx, nil), n, method, req, reply)
		case older:
			return h.Transport.Call(ctx, n, method, req, reply)
		case err != nil:
			return err
		}
		head.Seq++
		var b []byte
		if b, err = (proto.MarshalOptions{}).MarshalAppend(wire.Append(nil, head), req); err != nil {
			return err
		}
		attempts := 0
		err = h.tryDuring(ctx, life, n, func(ctx context.Context) error {
			if !repeatable { // an attempt that finds no iod would leave the result unknown
				if err := h.Transport.Call(ctx, n, callPing, &emptypb.Empty{}, &emptypb.Empty{}); err != nil {
					return err
				}
			}
			attempts++
			return h.Transport.Call(ctx, n, method+onceSuffix, wrapperspb.Bytes(b), reply)
		})
		if h.returnSlot(n, head, err); !errno.Is(err, errno.NotFound) || attempts > 1 && !repeatable {
			break
		}
	}
	return err
}

// takeSlot returns an idle slot on node n, or requests a new one.
func (h *Host) takeSlot(ctx context.Context, n id.Node, method string) (slotHeader, error) {
	h.mu.Lock()
	if l := h.lives[n]; l != nil && len(l.slots) > 0 {
		defer h.mu.Unlock()
		head := l.slots[len(l.slots)-1]
		l.slots = l.slots[:len(l.slots)-1]
		return head, nil
	}
	h.mu.Unlock()
	var number wrapperspb.UInt64Value
	err := h.Call(ctx, n, method+slotSuffix, &emptypb.Empty{}, &number)
	return slotHeader{Slot: number.GetValue()}, err
}

// returnSlot makes a slot idle after a call. After an error it drops all idle slots, which may be invalid too.
func (h *Host) returnSlot(n id.Node, head slotHeader, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch l := h.lives[n]; {
	case l == nil:
	case err != nil:
		l.slots = nil
	case len(l.slots) < maxIdleSlots:
		l.slots = append(l.slots, head)
	}
}

// HandleOnce serves a method for both Call and Once. A request from Once is canceled only when serving ends or the
// calling node dies, because the next attempt needs its result. Its reply must be small, and its error not NotFound.
func (h *Host) HandleOnce(serving context.Context, method string, handler ics.Handler) {
	detached := func(ctx context.Context, req []byte) (proto.Message, error) {
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(serving, cancel)()
		if life := h.Life(ics.Caller(ctx).Node); life.Err() == nil { // otherwise the node has only just joined
			defer context.AfterFunc(life, cancel)()
		}
		return handler(ThroughOutages(ctx), req)
	}
	h.Transport.Handle(method, handler)
	h.Transport.Handle(method+slotSuffix, func(ctx context.Context, _ []byte) (proto.Message, error) {
		defer h.Sections.Enter(nil)()
		return wrapperspb.UInt64(h.slots.create(ics.Caller(ctx).Node)), nil
	})
	h.Transport.Handle(method+onceSuffix,
		ics.Unary(func(ctx context.Context, r *wrapperspb.BytesValue) (proto.Message, error) {
			defer h.Sections.Enter(nil)()
			return h.slots.run(ctx, ics.Caller(ctx).Node, r.GetValue(), detached)
		}))
}
