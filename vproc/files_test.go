package vproc

import (
	"testing"

	"ssi/cluster/links"
	"ssi/cluster/member"
)

// TestEventsFile: what happened to links stands among the transitions, by its time.
func TestEventsFile(t *testing.T) {
	got := eventsFile(&member.View{History: []member.Transition{{Epoch: 1, Wall: 95e9, Node: 2, From: member.ComingUp, To: member.Up, Cause: "ready"}}}, []links.NodeEvent{
		{Node: 2, Event: links.Event{Wall: 90e9, Link: "ic0", State: "up"}},
		{Node: 1, Event: links.Event{Wall: 100e9, Link: "eth0", Master: "ic0", State: "no carrier"}},
	})
	want := `
EPOCH  TIME                  NODE  FROM      TO    CAUSE
-      1970-01-01T00:01:30Z  2     down      up    link ic0
1      1970-01-01T00:01:35Z  2     COMINGUP  UP    ready
-      1970-01-01T00:01:40Z  1     up        down  link eth0 of ic0: no carrier
`
	if string(got) != want[1:] {
		t.Errorf("%s", got)
	}
}
