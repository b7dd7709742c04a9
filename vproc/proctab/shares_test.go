package proctab

import (
	"context"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/place"
)

func TestScanShares(t *testing.T) {
	r := newNode(t, 2).reader
	testkit.CheckShareSize(t, 16, func(uid uint32) func() {
		s, err := r.get(uid)
		if err == nil {
			return func() { r.put(uid, s) }
		}
		e, _ := r.one(sys.Identity{EUID: uid}, target{PID: id.PID(os.Getpid()), StartTicks: 1}, place.Moves{}, nil)
		if !errno.Is(err, errno.Full) || e != unix.EAGAIN {
			t.Errorf("one scan too many: %v; a signal: %v", err, e)
		}
		return nil
	})
}

// Listings whose client does not read delay only the same user's listings.
func TestListingShares(t *testing.T) {
	n := newNode(t, 2)
	testkit.CheckShareSize(t, 16, func(uid uint32) func() {
		stalled, done := make(chan struct{}), make(chan error)
		go func() {
			done <- n.List(testkit.Canceled(), &ListRequest{Uid: uid, Pids: []int32{maxPID}}, func(*ListReply) error {
				stalled <- struct{}{}
				<-stalled
				return nil
			})
		}()
		select {
		case <-stalled:
			return func() { close(stalled); testkit.Must(t, <-done) }
		case err := <-done:
			if !errors.Is(err, context.Canceled) {
				t.Errorf("one listing too many does not wait: %v", err)
			}
			return nil
		}
	})
}

func TestListingIsChargedToCaller(t *testing.T) {
	needRoot(t)
	n := newNode(t, 4)
	dial := start(t, map[id.Node]Service{4: n})
	for range maxListings {
		_ = n.reader.listings.Acquire(testkit.Canceled(), 5001)
	}
	for uid, timeout := range map[uint32]int{5001: 100, 5002: api.MaxNodeTimeout} {
		var c *api.Client
		testkit.Must(t, sys.As(sys.Credentials{UID: uid, GID: uid}, func() error { c = dial(); return nil }))
		ps, _, failed := list(t, c, api.ListProcesses{Node: 4, PIDs: []id.PID{1}, Timeout: timeout})
		if (len(ps) > 0) != (uid == 5002) {
			t.Errorf("user %d got %d processes, %v", uid, len(ps), failed)
		}
	}
}
