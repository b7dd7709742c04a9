package relay

import (
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/usock"
)

func TestUnpreservedBytesAreReported(t *testing.T) {
	for _, unsent := range []string{"", "data"} {
		ends, err := sys.Pipe(sys.PipeBuffer)
		testkit.Must(t, err)
		t.Cleanup(func() { usock.CloseAll(ends[:]) })
		_, err = unix.Write(ends[1], []byte(unsent))
		testkit.Must(t, err)
		reported := false
		p := &pipe{reads: true, left: Leftover{FD: -1}, keep: func(l Leftover) { reported = l.Lost },
			writer: func() (int, error) { return -1, unix.EMFILE }}
		p.closing.Do(func() { p.preserve(ends[0]) })
		if p.handOver(); reported != (unsent != "") {
			t.Errorf("with %q in the pipe, a loss is reported: %v", unsent, reported)
		}
	}
}
