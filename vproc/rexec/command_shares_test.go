package rexec

import (
	"log/slog"
	"testing"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

// Users share the commands of the whole node, and the smaller number that one other node may start.
func TestCommandShares(t *testing.T) {
	d, err := NewDaemon(DaemonConfig{Node: 1, Guests: deadSpawner{}, RunDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	testkit.Must(t, err)
	defer d.Close()
	for from, want := range map[id.Node]int{0: 1080, 2: 270} {
		got := testkit.CheckShares(t, func(uid uint32) func() {
			c := d.runner.newCommand(from, &protocol.Request{Spec: proc.Spec{Argv: []string{"job"}, UID: uid}})
			if f := d.runner.admit(c); f != nil {
				if !errno.Is(f, errno.Full) {
					t.Errorf("user %d, one command too many: %v", uid, f)
				}
				return nil
			}
			return func() { d.runner.dismiss(c) }
		})
		if got != want {
			t.Errorf("a single user got %d commands from node %d, want %d", got, from, want)
		}
	}
}
