package devshm

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestUseDisturbsDeparture(t *testing.T) {
	for _, used := range []subject{{node: 7}, {name: "file"}} {
		all, d := newDepartures(), departure{token: "move", node: 7, name: "file"}
		done, err := all.admit(t.Context(), func() {}, used)
		testkit.Must(t, err)
		if all.add(new(d)) {
			t.Errorf("%v: a departure begins during a request", used)
		}
		done()
		if !all.add(new(d)) {
			t.Fatalf("%v: no departure begins after a request", used)
		}
		done, err = all.admit(t.Context(), func() { t.Error("a request waits for a reservation") }, used)
		testkit.Must(t, err)
		done()
		if d.state = sealed; all.advance(reserved, d) {
			t.Errorf("%v: a file that was used is sealed", used)
		}
	}
}

func TestRequestsWaitForSealedFile(t *testing.T) {
	for left, want := range map[bool]error{false: nil, true: unix.ESTALE} {
		synctest.Test(t, func(t *testing.T) {
			all, d := newDepartures(), departure{token: "move", node: 7, name: "file", state: sealed}
			all.add(new(d))
			result := make(chan error, 1)
			go func() {
				_, err := all.admit(context.Background(), func() {}, subject{node: 7})
				result <- err
			}()
			if synctest.Wait(); len(result) > 0 {
				t.Fatalf("a request for a sealed file has ended with %v", <-result)
			}
			all.end(d, left)
			if err := <-result; !errors.Is(err, want) || all.pending() {
				t.Errorf("left %v: error %v, want %v; pending %v", left, err, want, all.pending())
			}
		})
	}
}
