package api

import (
	"context"
	"log/slog"
	"testing"

	"ssi/internal/rate"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The calls that a handler makes to other nodes are charged to the user of its context.
func TestHandlerIsChargedToCaller(t *testing.T) {
	testkit.NeedRoot(t, "connects as other users")
	s := NewServer(slog.New(slog.DiscardHandler))
	s.Handle("test.User", func(ctx context.Context, c *Call) error {
		return c.Reply(map[string]uint32{"uid": rate.UserOf(ctx)})
	})
	t.Setenv(SocketEnv, testkit.Serve(t, s))
	for _, uid := range []uint32{5001, 5002, 0} {
		var c *Client
		testkit.Must(t, sys.As(sys.Credentials{UID: uid, GID: uid}, func() error { c = dial(t); return nil }))
		var got map[string]uint32
		testkit.Must(t, c.Call(t.Context(), "test.User", nil, &got))
		if got["uid"] != uid {
			t.Errorf("the call of user %d is charged to %d", uid, got["uid"])
		}
	}
}
