package vproc

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cluster/links"
	"ssi/cluster/member"
	"ssi/internal/testkit"
)

// A file is read up to the limit. A missing file or a FIFO reads as empty.
func TestRegularFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "list")
	shows := func(what, want string) {
		t.Helper()
		if got := regularFile(path, 20); string(got) != want {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	shows("no file", "")
	testkit.Must(t, os.WriteFile(path, []byte("make\ngcc\n"), 0o600))
	shows("a short one", "make\ngcc\n")
	testkit.Must(t, os.WriteFile(path, bytes.Repeat([]byte("x"), 21), 0o600))
	shows("a long one", "xxxxxxxxxxxxxxxxxxxx")
	testkit.Must(t, os.Remove(path))
	testkit.Must(t, unix.Mkfifo(path, 0o600))
	shows("a pipe", "")
}

// Link events are merged with the transitions in time order.
func TestEventsFile(t *testing.T) {
	got := eventsFile(&member.View{History: []member.Transition{{Epoch: 1, Wall: 95e9, Node: 2, From: member.ComingUp, To: member.Up, Cause: "ready"}}}, []links.NodeEvent{
		{Node: 2, Wall: 90e9, Link: "ic0", State: "up"},
		{Node: 1, Wall: 100e9, Link: "eth0", Master: "ic0", State: "no carrier"},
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
