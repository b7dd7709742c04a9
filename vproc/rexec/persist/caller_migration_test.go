package persist

import (
	"os"
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

func unstoredCaller(t *testing.T) *Caller {
	c, err := CreateCaller(CallerConfig{Store: func([]*os.File) error { return nil }, Publish: func(protocol.Progress) {}},
		protocol.Progress{}, nil)
	testkit.Must(t, err)
	t.Cleanup(c.Close)
	return c
}

// Input that a migrating command returns stays in the journal until it has been sent to the target.
func TestReturnedInput(t *testing.T) {
	c := unstoredCaller(t)
	expect := func(want Migration) {
		t.Helper()
		if got := c.Migration(); !reflect.DeepEqual(got, want) {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}
	frames := [][]byte{protocol.Frame(protocol.KindStdin, 1, 2), protocol.Frame(protocol.KindStdinEOF)}
	c.SetPaused(true, 7)
	for _, f := range frames {
		c.Received(f)
		c.Handled(func(*protocol.Progress) {})
	}
	expect(Migration{Paused: true, Attempt: 7, Returned: frames})
	c.Relink(3, [protocol.TokenSize]byte{}, false)
	for i, f := range frames {
		c.Sent(protocol.Frame(protocol.KindAwake))
		expect(Migration{Unsent: frames[i:]})
		c.Sent(f)
	}
	expect(Migration{})
}

// A signal leaves the journal in the step that sends it, so that a restart neither loses nor repeats it.
func TestJournaledSignals(t *testing.T) {
	c := unstoredCaller(t)
	for round := range uint64(MaxSignals) {
		sent, ignored := sys.Siginfo{Signal: 34, Value: round}, sys.Siginfo{Signal: 1, Value: round}
		first, second := 2*round, 2*round+1
		c.AddSignal(sent, func(*unix.Siginfo) {})
		c.AddSignal(ignored, func(*unix.Siginfo) {})
		c.Sent(protocol.InfoFrame(&sent))
		for range 2 {
			if got, number := c.Signals(); !slices.Equal(got, []sys.Siginfo{ignored}) || number != second {
				t.Fatalf("round %d: got %v from number %d", round, got, number)
			}
			c.SignalHandled(first)
		}
		c.SignalHandled(second)
	}
}
