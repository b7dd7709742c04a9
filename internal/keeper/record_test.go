package keeper

import (
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// A record keeps its latest contents, in order, across two restarts. Drop closes its files.
func TestRecord(t *testing.T) {
	t.Run("in the message", func(t *testing.T) { testRecord(t, strings.Repeat("x", maxData), MaxSet) })
	t.Run("much data", func(t *testing.T) { testRecord(t, strings.Repeat("x", maxData+1), 1) })
	t.Run("no data", func(t *testing.T) { testRecord(t, "", 1) })
	t.Run("many files", func(t *testing.T) { testRecord(t, "new", 3*MaxSet+1) })
}

func testRecord(t *testing.T, text string, count int) {
	c, far := pair(t, func(proc.Exit) {})
	done := make(chan struct{})
	go func() { defer close(done); keepOne(far) }()
	defer func() { _ = c.Close(); <-done }()
	reader, writer, err := os.Pipe()
	testkit.Must(t, err)
	defer reader.Close()

	s, err := c.Records("records", func(*Record, []byte, []*os.File) { t.Error("a new store has a record") })
	testkit.Must(t, err)
	r, fds := s.NewRecord(), append(slices.Repeat([]int{int(reader.Fd())}, count-1), int(writer.Fd()))
	testkit.Must(t, r.Store([]byte("old")))
	testkit.Must(t, r.Store([]byte(text), fds...))
	testkit.Must(t, writer.Close())
	for range 2 {
		crash(s, []*Box{r.box})
		found := 0
		s, err = c.Records("records", func(recovered *Record, data []byte, files []*os.File) {
			defer CloseAll(files)
			if r, found = recovered, found+1; string(data) != text || len(files) != len(fds) {
				t.Fatalf("got %d bytes and %d files, want %d and %d", len(data), len(files), len(text), len(fds))
			}
			_, err := files[len(files)-1].WriteString("x")
			testkit.Must(t, err)
		})
		if err != nil || found != 1 {
			t.Fatalf("%d records, %v", found, err)
		}
	}
	r.Drop()
	defer crash(s, s.free)
	testkit.Eventually(t, "the pipe has no writer", func() bool { return sys.Events(int(reader.Fd()), 0)&unix.POLLHUP != 0 })
}
