package rexec

import (
	"os"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/wire"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// A commit that the previous rexecd received but did not handle leads to the new node, once the old link has
// any forwarder that it needs.
func TestFinishRelink(t *testing.T) {
	for _, event := range []uint8{eventMigrated, eventReturned, eventMigrated | eventKeepLink} {
		state, err := persist.CreateCaller(
			persist.CallerConfig{Store: func([]*os.File) error { return nil }, Publish: func(protocol.Progress) {}},
			protocol.Progress{Node: 2, Sent: 50, Input: 7, Consumed: 7}, nil)
		testkit.Must(t, err)
		t.Cleanup(state.Close)
		token := [protocol.TokenSize]byte{9}
		state.SetPaused(true, 1)
		state.Received(protocol.Frame(protocol.KindMigration,
			wire.Append(nil, migrationEvent{Type: event, Node: 3, Token: token})...))

		j := &journal{state: state}
		if j.finishRelink(nil); state.Paused() != (event&eventKeepLink != 0) {
			t.Errorf("event %d without a forwarder: paused %v", event, state.Paused())
		}
		j.finishRelink(map[[protocol.TokenSize]byte]bool{{}: true})
		want := protocol.Progress{Node: 3, Token: token, Opened: true, Input: 7, Consumed: 7, Base: 7}
		_, unhandled := state.Replay()
		if paused := state.Paused(); paused || len(unhandled) > 0 || state.Progress() != want {
			t.Errorf("event %d: paused %v, unhandled %x, %+v; want %+v", event, paused, unhandled, state.Progress(), want)
		}
		if returning := state.Migration().Returning; returning != (event == eventReturned) {
			t.Errorf("event %d: Returning is %v", event, returning)
		}
	}
}
