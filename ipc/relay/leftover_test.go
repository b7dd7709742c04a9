package relay

import (
	"os"
	"os/signal"
	"sync"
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

// A reader may open the fifo between a write that fails and the close that follows.
func TestRefusedWriteIsKept(t *testing.T) {
	ends, err := sys.Pipe(sys.PipeBuffer)
	testkit.Must(t, err)
	testkit.Must(t, unix.Close(ends[0]))
	kept := Leftover{FD: -1}
	p := newPipe(&Link{relay: &Relay{}}, End{FD: ends[1], Keep: func(l Leftover) { kept = l }}).(*pipe)
	var delivery sync.WaitGroup
	sigpipe := make(chan os.Signal, 1)
	signal.Notify(sigpipe, unix.SIGPIPE)
	defer signal.Stop(sigpipe)
	p.closing.Do(func() { // holds up the close in deliver
		delivery.Go(func() { _ = p.deliver([]byte("data"), nil) })
		<-sigpipe
		p.used.Lock() // waits for the write to return
		defer p.used.Unlock()
		reader, err := sys.OpenAgain(ends[1], unix.O_RDONLY|unix.O_NONBLOCK)
		testkit.Must(t, err)
		t.Cleanup(func() { usock.CloseAll([]int{reader, ends[1], kept.FD}) })
		p.preserve(ends[1])
	})
	delivery.Wait()
	if p.handOver(); len(kept.Data) != 1 {
		t.Errorf("kept %q", kept.Data)
	}
}
