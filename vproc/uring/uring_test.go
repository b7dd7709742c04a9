package uring

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// Package image tests the rings of real processes.

func newOrder(t *testing.T, change func(*Order)) Order {
	testkit.NeedRoot(t, "it starts a deputy")
	o := Order{PID: 7, FD: 3, Who: sys.Identity{UID: 5, EUID: 5}, SQEntries: 4, CQEntries: 8, Position: 1001}
	change(&o)
	o.Queues, o.Entries = make([]byte, o.Size(OffsetSQ)), make([]byte, o.Size(OffsetEntries))
	return o
}

func TestMakeFails(t *testing.T) {
	var m Maker
	short := newOrder(t, func(*Order) {})
	short.Entries = short.Entries[1:]
	for _, c := range []struct {
		Order
		want string
	}{
		{short, "damaged"},
		{newOrder(t, func(o *Order) { o.Flags = 2 }), "damaged"}, // IORING_SETUP_SQPOLL
		{newOrder(t, func(o *Order) { o.SQEntries = 3 }), "differently"},
		{newOrder(t, func(o *Order) { o.Position = maxFrozen + 1 }), "50000001 requests"},
	} {
		if fd, err := m.Make(t.Context(), c.Order, true); err == nil || !strings.Contains(err.Error(), c.want) {
			unix.Close(fd)
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := m.Make(ctx, newOrder(t, func(o *Order) { o.Position = 1 << 31 }), false); !errors.Is(err, context.Canceled) {
		t.Errorf("after a cancellation: %v", err)
	}
}

func TestPreparedRingServesOnlyItsOrder(t *testing.T) {
	for name, change := range map[string]func(*Order){
		"later":      func(o *Order) { o.Position += 6 },
		"earlier":    func(o *Order) { o.Position-- },
		"process":    func(o *Order) { o.PID++ },
		"descriptor": func(o *Order) { o.FD++ },
		"user":       func(o *Order) { o.Who.UID++ },
		"capability": func(o *Order) { o.Who.Caps = 1 << unix.CAP_IPC_LOCK },
		"size":       func(o *Order) { o.SQEntries, o.CQEntries = 8, 16 },
	} {
		var m Maker
		discard, err := m.Prepare(t.Context(), newOrder(t, func(*Order) {}))
		testkit.Must(t, err)
		o := newOrder(t, change)
		fd, err := m.Make(t.Context(), o, true)
		testkit.Must(t, err)
		if taken := len(m.prepared) == 0; taken != (name == "later") {
			t.Errorf("%s: taken is %v", name, taken)
		}
		discard()
		info, err := os.ReadFile(fmt.Sprint("/proc/self/fdinfo/", fd))
		if len(m.prepared) > 0 || !strings.Contains(string(info), fmt.Sprintf("CachedSqHead:\t%d\n", o.Position)) {
			t.Errorf("%s: %d rings are left, and the new one is %s, %v", name, len(m.prepared), info, err)
		}
		unix.Close(fd)
	}
}
