package rpc

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// The delay doubles while batches follow each other, up to a limit, and is short again after a pause.
func TestBatchDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		sender, receiver := NewConn(near), NewConn(far)
		defer sender.Close()
		defer receiver.Close()
		for i, step := range []struct{ idle, want time.Duration }{
			{time.Second, batchTime}, {0, 2 * batchTime}, {streamGap, 4 * batchTime}, {0, 8 * batchTime},
			{0, 16 * batchTime}, {0, maxBatchTime}, {0, maxBatchTime}, {streamGap + 1, batchTime},
		} {
			<-time.After(step.idle) // advances the fake clock
			began := time.Now()
			sender.Queue([]byte("change"), nil)
			sender.FlushLater()
			if _, err := receiver.Receive(nil); err != nil || time.Since(began) != step.want {
				t.Errorf("batch %d: arrived after %v (%v), want %v", i, time.Since(began), err, step.want)
			}
		}
	})
}

// Preview tells of the next request without consuming it, and of none that has not arrived. It skips Release.
func TestPreview(t *testing.T) {
	near, far := net.Pipe()
	sender, receiver := NewConn(near), NewConn(far)
	defer sender.Close()
	defer receiver.Close()
	requests := []Request{{Op: Stat, File: "f"}, {Op: Write, File: "f"}, {Op: Stat, File: "f"},
		{Op: Release, File: "h"}, {Op: Unlink, Tag: 1 << 40, File: "g", Dir: "f"}, {Op: Write, File: "g", Parent: "f"}}
	for _, r := range requests {
		sender.Queue(r.Append(nil), nil)
	}
	sender.FlushSoon()
	for i, want := range []bool{true, false, true, true, false, false} {
		b, err := receiver.Receive(nil)
		if r, _ := DecodeRequest(b); err != nil || r.Op != requests[i].Op {
			t.Fatalf("request %d: got %+v, %v", i, r, err)
		}
		if next := receiver.Preview(); next.Changes("f") != want || next.Changes("") {
			t.Errorf("after request %d: %+v; want a change of f: %v", i, next, want)
		}
	}
}
