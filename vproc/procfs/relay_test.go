package procfs

import (
	"log/slog"
	"slices"
	"testing"

	"ssi/internal/id"
	"ssi/vproc/place"
)

// TestNewsOfArrivals: the mount daemon hears of each arrival once, even of a PID that was here before, and is not
// woken for an exit.
func TestNewsOfArrivals(t *testing.T) {
	y := NewRelay(&fakeNodes{}, slog.New(slog.DiscardHandler))
	_, told, _, _, moved := y.watch(newsOf{})
	for i, step := range []struct {
		here [][]id.PID
		want []int32
	}{
		{[][]id.PID{{7}, {7, 8}}, []int32{7, 8}},
		{[][]id.PID{{7}}, nil},
		{[][]id.PID{{7, 8}}, []int32{8}},
		{[][]id.PID{{8}, {7, 8}}, []int32{7}},
	} {
		for _, here := range step.here {
			y.SetPlaces(&place.Snapshot{Here: here})
		}
		woken := false
		select {
		case <-moved:
			woken = true
		default:
		}
		var news *Cluster
		news, told, _, _, moved = y.watch(told)
		if slices.Sort(news.Placed); !slices.Equal(news.Placed, step.want) || woken != (step.want != nil) {
			t.Errorf("step %d: arrivals %v, woken %v", i, news.Placed, woken)
		}
	}
	if news, _, _, _, _ := y.watch(newsOf{}); len(news.Placed) != 2 {
		t.Errorf("a new connection hears of %v", news.Placed)
	}
}
