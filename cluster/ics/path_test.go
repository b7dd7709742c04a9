package ics

import (
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/testkit"
)

func TestIsNarrow(t *testing.T) {
	late := os.ErrDeadlineExceeded
	for _, test := range []struct {
		name      string
		was, want bool
		echoes    []error // with large and small packets in turn
	}{
		{"healthy", false, false, []error{nil}},
		{"refused", false, false, []error{io.EOF}},
		{"outage", false, false, []error{late, late}},
		{"end of an outage", false, false, []error{late, nil, nil}},
		{"two outages", false, false, []error{late, nil, late, late}},
		{"narrow", false, true, []error{late, nil, late, nil}},
		{"still narrow", true, true, []error{late}},
		{"repaired", true, false, []error{nil}},
	} {
		calls := 0
		got := isNarrow(test.was, time.Hour, func(small bool) error {
			if calls++; small != (calls%2 == 0) {
				t.Errorf("%s: echo %d has the wrong size", test.name, calls)
			}
			return test.echoes[calls-1]
		})
		if got != test.want {
			t.Errorf("%s: got %v, want %v", test.name, got, test.want)
		}
	}
}

// TestBusyPeerIsNotNarrow: the echoes of a peer that needs about as long as the timeout can alternate by chance.
func TestBusyPeerIsNotNarrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for took, want := range map[time.Duration]bool{600 * time.Millisecond: true, 2 * time.Second: false} {
			got := isNarrow(false, 3*time.Second, func(small bool) error {
				if !small {
					return os.ErrDeadlineExceeded
				}
				<-time.After(took)
				return nil
			})
			if got != want {
				t.Errorf("small packets return after %v: got %v, want %v", took, got, want)
			}
		}
	})
}

func TestEchoStream(t *testing.T) {
	p := newNet(t, 1, 2).nodes[1].peerOf(2)
	testkit.Must(t, p.echo(false))
	testkit.Must(t, p.echo(true))
}
