package ics

import (
	"context"
	"encoding/json"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/internal/errno"
	"ssi/internal/id"
)

// JSON is the handler of a rare call whose types are those of the local socket.
func JSON[P, R any](f func(context.Context, P) (R, error)) Handler {
	return Unary(func(ctx context.Context, in *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
		var params P
		if err := json.Unmarshal(in.Value, &params); err != nil {
			return nil, errRequest(err)
		}
		reply, err := f(ctx, params)
		if err != nil {
			return nil, err
		}
		b, err := json.Marshal(reply)
		return wrapperspb.Bytes(b), err
	})
}

// CallJSON calls such a handler; that of this node also while it is fenced. An R of json.RawMessage is not looked at.
func CallJSON[R any](ctx context.Context, t *Transport, n id.Node, method string, params any) (reply R, err error) {
	b, err := json.Marshal(params)
	if err != nil {
		return reply, err
	}
	var out wrapperspb.BytesValue
	if n == t.cfg.Self {
		err = t.callOwn(ctx, method, wrapperspb.Bytes(b), &out)
	} else {
		err = t.Call(ctx, n, method, wrapperspb.Bytes(b), &out)
	}
	if raw, is := any(&reply).(*json.RawMessage); is {
		*raw = out.Value
	} else if err == nil {
		if err = json.Unmarshal(out.Value, &reply); err != nil {
			err = errno.New(errno.Invalid, method, n, "decode the reply: %w", err)
		}
	}
	return reply, err
}

func (t *Transport) callOwn(ctx context.Context, name string, in, out proto.Message) error {
	t.mu.Lock()
	m := t.methods[name]
	t.mu.Unlock()
	if m.unary == nil {
		return unknownCall(t.cfg.Self, name)
	}
	b, err := proto.Marshal(in)
	if err != nil {
		return err
	}
	reply, err := m.unary(ctx, b)
	if err == nil {
		proto.Merge(out, reply)
	}
	return err
}
