package remote

import (
	"context"
	"errors"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/testkit"
)

// Users who together take all the pidfds that they can leave some for root.
func TestPidfdReserve(t *testing.T) {
	f := &files{entries: map[*entry]bool{}}
	for _, c := range []struct {
		uid  uint32
		want int
		err  error
	}{
		{5001, 1024, unix.EMFILE}, {5002, 1024, unix.EMFILE}, {5003, 1024, unix.EMFILE}, {5004, 768, unix.ENFILE},
		{0, 256, unix.ENFILE},
	} {
		got := 0
		for ; got <= c.want && f.full(c.uid) == nil; got++ {
			f.entries[&entry{user: c.uid}] = true
		}
		if err := f.full(c.uid); got != c.want || !errors.Is(err, c.err) {
			t.Errorf("user %d got %d pidfds and then %v, want %d and %v", c.uid, got, err, c.want, c.err)
		}
	}
}

// chargedPeers reports the user to whom the transport would charge each call. No other node is up.
type chargedPeers struct {
	peers
	users chan uint32
}

func (p *chargedPeers) Call(ctx context.Context, _ id.Node, _ string, _, _ proto.Message) error {
	p.users <- rate.UserOf(ctx)
	return unix.EHOSTDOWN
}

func TestCallIsChargedToCaller(t *testing.T) {
	p := &chargedPeers{users: make(chan uint32, 1)}
	m := &Remote{cfg: Config{Self: 1, Peers: p}}
	for _, uid := range []uint32{5001, 5002, 0} {
		m.ask(t.Context(), 2, ask{r: &call.Request{Nr: call.Kill, Caller: call.Caller{UID: uid}}})
		if got := testkit.Receive(t, "a call", p.users); got != uid {
			t.Errorf("the call of user %d is charged to %d", uid, got)
		}
	}
}
