package monitor

import (
	"fmt"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

func TestServiceEvents(t *testing.T) {
	var l serviceLog
	state := api.ServiceState{Held: map[string][]id.Node{"db": {1}}}
	l.update(state, time.Time{})
	for i := range 2 * maxEvents {
		state.Failures = []api.ServiceFailure{{Service: "db", Node: 1, Count: i + 1, Last: time.Unix(int64(i), 0)}}
		l.update(state, time.Time{})
	}
	state.Held = map[string][]id.Node{"db": {2}}
	l.update(state, time.Time{})
	got := ""
	for _, e := range l.get() {
		got += fmt.Sprintf("%s %d %d, ", e.Kind, e.Node, e.Count)
	}
	if want := "placed 1 0, failed 1 1, failed 1 200, left 1 0, placed 2 0, "; got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}
