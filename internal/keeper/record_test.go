package keeper

import (
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// A record keeps its latest contents, in order, across two restarts. Drop closes its files.
func TestRecord(t *testing.T) {
	c, far := pair(t, func(proc.Exit) {})
	done := make(chan struct{})
	go func() { defer close(done); keepOne(far) }()
	defer func() { _ = c.Close(); <-done }()
	reader, writer, err := os.Pipe()
	testkit.Must(t, err)
	defer reader.Close()

	s, err := c.Records("records", func(*Record, []byte, []*os.File) { t.Error("a new store has a record") })
	testkit.Must(t, err)
	r, fds := s.NewRecord(), append(slices.Repeat([]int{int(reader.Fd())}, 3*MaxSet), int(writer.Fd()))
	testkit.Must(t, r.Store([]byte("old")))
	testkit.Must(t, r.Store([]byte("new"), fds...))
	testkit.Must(t, writer.Close())
	for range 2 {
		crash(s, []*Box{r.box})
		found := 0
		s, err = c.Records("records", func(recovered *Record, data []byte, files []*os.File) {
			defer CloseAll(files)
			if r, found = recovered, found+1; string(data) != "new" || len(files) != len(fds) {
				t.Fatalf("got %q and %d files, want \"new\" and %d", data, len(files), len(fds))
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
