package uring

import (
	"context"
	"errors"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// Package image tests the rings of real processes.

func blank(position uint32) *Ring {
	r := &Ring{SQEntries: 4, CQEntries: 8, Position: position}
	r.Queues, r.Entries = make([]byte, r.Size(OffsetSQ)), make([]byte, r.Size(OffsetEntries))
	return r
}

func TestLateRingIsRefused(t *testing.T) {
	if err := blank(maxPosition + 1).Read(-1); err == nil || !strings.Contains(err.Error(), "50000001 requests") {
		t.Errorf("got %v", err)
	}
}

func TestMakeFails(t *testing.T) {
	testkit.NeedRoot(t, "it starts a deputy")
	short, polled, odd := blank(0), blank(0), &Ring{SQEntries: 3, CQEntries: 8}
	short.Entries, polled.Flags = short.Entries[1:], 2 // IORING_SETUP_SQPOLL
	odd.Queues, odd.Entries = make([]byte, odd.Size(OffsetSQ)), make([]byte, odd.Size(OffsetEntries))
	for r, want := range map[*Ring]string{short: "damaged", polled: "damaged", odd: "differently"} {
		if fd, err := r.Make(t.Context(), sys.Identity{Self: true}); err == nil || !strings.Contains(err.Error(), want) {
			unix.Close(fd)
			t.Errorf("got %v, want %q", err, want)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := blank(maxPosition).Make(ctx, sys.Identity{Self: true}); !errors.Is(err, context.Canceled) {
		t.Errorf("after a cancellation: %v", err)
	}
}
