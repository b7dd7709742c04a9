package place

import (
	"context"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/id"
	"ssi/vproc/internal/poll"
)

const (
	own   = id.PID(120<<id.PIDShift + 5)
	guest = id.PID(121<<id.PIDShift + 5)
)

func arrive(table *Table, pid id.PID) {
	table.SetArriving(pid, true)
	table.SetHere(pid, true)
	table.SetArriving(pid, false)
}

// TestTransit follows a guest that arrives and leaves again.
func TestTransit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := New(own.Home())
		moving, arrived := Moves{Moving: []id.PID{guest}}, Moves{Arrived: []id.PID{guest}}
		commit := func() { table.BeginCommit(t.Context(), []id.PID{guest}) }
		for _, step := range []struct {
			name            string
			do              func()
			inTransit, held bool
			moves           Moves
		}{
			{"arriving", func() { table.SetArriving(guest, true) }, true, true, moving},
			{"rexecd restarted", table.ForgetGuests, false, true, Moves{}},
			{"arrived", func() { arrive(table, guest) }, false, true, arrived},
			{"leaving", func() { table.BeginDeparture(guest) }, true, true, moving},
			{"committing", commit, true, false, moving},
			{"aborted", func() { table.EndDeparture(guest) }, false, true, arrived},
			{"settled", func() { <-time.After(arrivedFor + time.Second) }, false, true, Moves{}},
			{"committed", func() { table.BeginDeparture(guest); commit(); table.EndCommit(guest) }, true, false, moving},
			{"its end is not reported yet", func() { table.EndDeparture(guest) }, true, false, moving},
			{"its home may not know yet", func() { table.SetHere(guest, false) }, true, true, moving},
			{"forgotten", func() { <-time.After(departedFor + time.Second) }, false, true, Moves{}},
			{"back before its departure is reported", func() {
				table.BeginDeparture(guest)
				commit()
				arrive(table, guest)
				table.EndCommit(guest)
			}, false, true, arrived},
		} {
			step.do()
			release, held := table.Hold(guest)
			if held {
				release()
			}
			if inTransit, moves := table.InTransit(guest), table.Moves(); inTransit != step.inTransit ||
				held != step.held || !reflect.DeepEqual(moves, step.moves) {
				t.Errorf("%s: in transit %v, held %v, moves %+v", step.name, inTransit, held, moves)
			}
		}
	})
}

// A process that leaves its home node stays reachable through its surrogate.
func TestTransitAtHome(t *testing.T) {
	table := New(own.Home())
	table.BeginDeparture(own)
	table.BeginCommit(t.Context(), []id.PID{own})
	release, held := table.Hold(own)
	if !held || table.InTransit(own) {
		t.Fatalf("held %v, in transit %v", held, table.InTransit(own))
	}
	release()
	table.Away(own, 2)
	table.EndCommit(own)
	table.EndDeparture(own)
	if m := table.Moves(); !m.Skips(own) {
		t.Errorf("after it has left: %+v", m)
	}
	table.Returned(own)
	if m := table.Moves(); m.Skips(own) || !slices.Contains(m.Arrived, own) {
		t.Errorf("after it has returned: %+v", m)
	}
}

// A commit waits for the requests that may reach its process, and only for those.
func TestCommitWaitsForHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := New(own.Home())
		commit := func(ctx context.Context) <-chan struct{} {
			done := make(chan struct{})
			table.BeginDeparture(guest)
			go func() { defer close(done); table.BeginCommit(ctx, []id.PID{guest}) }()
			synctest.Wait()
			return done
		}
		releaseOther, _ := table.Hold(guest + 1)
		defer releaseOther()
		releaseOne, _ := table.Hold(guest)
		_, releaseAll := table.HoldMoves(0)
		done := commit(t.Context())
		_, releaseLater := table.HoldMoves(0)
		defer releaseLater()
		for _, release := range []func(){releaseOne, releaseAll} {
			if poll.Closed(done) {
				t.Fatal("the commit did not wait")
			}
			release()
			synctest.Wait()
		}
		if !poll.Closed(done) {
			t.Error("the commit waits for an unrelated or later request")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		<-commit(ctx) // although releaseLater was not called
	})
}

func TestMissed(t *testing.T) {
	a, b, c := guest, guest+1, guest+2
	got := Missed(Moves{Moving: []id.PID{b, c}}, Moves{Moving: []id.PID{a, c}}, Moves{Arrived: []id.PID{b, own}})
	if want := []id.PID{a, c}; !slices.Equal(got, want) {
		t.Errorf("missed %v, want %v", got, want)
	}
}

func FuzzMoves(f *testing.F) {
	sample := Moves{Moving: []id.PID{own, guest}, Arrived: []id.PID{guest + 1}}
	if m, ok := DecodeMoves(sample.Encode()); !ok || !reflect.DeepEqual(m, sample) {
		f.Errorf("decoded %+v, %v", m, ok)
	}
	if _, ok := DecodeMoves(nil); ok {
		f.Error("the empty report of an older node was decoded")
	}
	f.Add(sample.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, ok := DecodeMoves(b); ok {
			if again, ok := DecodeMoves(m.Encode()); !ok || !reflect.DeepEqual(m, again) {
				t.Errorf("%+v became %+v", m, again)
			}
		}
	})
}
