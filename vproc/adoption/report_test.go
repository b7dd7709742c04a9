package adoption

import (
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestMerge(t *testing.T) {
	members := []id.Node{1, 2}
	reports := map[id.Node]*Report{
		1: {Processes: map[id.PID]Process{10: {}}, Others: []id.PID{12, 11}, Departures: 5},
		2: {Processes: map[id.PID]Process{10: {Arriving: true}, 11: {}}, Others: []id.PID{12}},
	}
	h := merge(members, reports, reports)
	testkit.Equal(t, "the processes", h.Processes, map[id.PID]Process{10: {Node: 1}, 11: {Node: 2}})
	testkit.Equal(t, "the other IDs", h.Others, []id.PID{12})
	testkit.Equal(t, "complete", h.Complete, true)

	for name, h := range map[string]Holds{
		"the first round":   merge(members, reports, nil),
		"a missing answer":  merge([]id.Node{1, 2, 3}, reports, reports),
		"a migration since": merge(members, reports, map[id.Node]*Report{1: {Departures: 4}, 2: {}}),
	} {
		if h.Complete {
			t.Errorf("%s would release IDs", name)
		}
	}
}
