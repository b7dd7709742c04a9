package rexec

import (
	"os"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/wire"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// A commit that the previous rexecd received but did not handle leads to the new node, or makes the caller fail.
func TestFinishRelink(t *testing.T) {
	for event, torn := range map[uint8]bool{eventMigrated: false, eventReturned: false, eventMigrated | eventKeepLink: true} {
		state, err := persist.CreateCaller(
			persist.CallerConfig{Store: func([]*os.File) error { return nil }, Publish: func(protocol.Progress) {}},
			protocol.Progress{Node: 2, Sent: 50, Input: 7, Consumed: 7}, nil)
		testkit.Must(t, err)
		t.Cleanup(state.Close)
		token := [protocol.TokenSize]byte{9}
		state.SetPaused(true, 1)
		state.Received(protocol.Frame(protocol.KindMigration,
			wire.Append(nil, migrationEvent{Type: event, Node: 3, Token: token})...))

		(&journal{state: state}).finishRelink()
		want := protocol.Progress{Node: 3, Token: token, Opened: true, Migrating: torn, Input: 7, Consumed: 7, Base: 7}
		_, unhandled := state.Replay()
		if paused := state.Paused(); paused || len(unhandled) > 0 || state.Progress() != want {
			t.Errorf("event %d: paused %v, unhandled %x, %+v; want %+v", event, paused, unhandled, state.Progress(), want)
		}
		if returning := state.Migration().Returning; returning != (event == eventReturned) {
			t.Errorf("event %d: Returning is %v", event, returning)
		}
	}
}
