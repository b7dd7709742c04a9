package persist

import (
	"bytes"
	"encoding/binary"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

const daemonEnv = "SSI_TEST_CALLER"

func TestMain(m *testing.M) {
	if os.Getenv(daemonEnv) != "" {
		copyUntilKilled()
	}
	os.Exit(m.Run())
}

func callerConfig(published *protocol.Progress) CallerConfig {
	return CallerConfig{Calls: &sync.RWMutex{}, Store: func([]*os.File) error { return nil },
		Publish: func(p protocol.Progress) { *published = p }}
}

func createCaller(t *testing.T, published *protocol.Progress) *Caller {
	t.Helper()
	c, err := CreateCaller(callerConfig(published), *published, []byte("request"))
	testkit.Must(t, err)
	t.Cleanup(c.Close)
	return c
}

func reopen(t *testing.T, c *Caller, published protocol.Progress) (*Caller, []byte, error) {
	t.Helper()
	f, err := sys.Dup(c.files[0])
	testkit.Must(t, err)
	return OpenCaller(c.config, []*os.File{f}, published)
}

// copyUntilKilled copies stdin to stdout through the Caller on descriptors 3 and up, as if the command were cat.
func copyUntilKilled() {
	c := &Caller{config: callerConfig(&protocol.Progress{}), users: 1}
	for i := range callerFiles {
		c.files = append(c.files, os.NewFile(uintptr(3+i), "journal"))
	}
	err := c.mapMemory()
	if err != nil || !c.Settle([3]*os.File{os.Stdin, os.Stdout}) {
		log.Fatal("cannot resume: ", err)
	}
	for buf := make([]byte, 3*sys.PipeBuffer); err == nil || err == unix.EINTR || err == unix.EAGAIN; {
		switch data, _, _ := c.Unsent(); {
		case c.Unwritten() > 0:
			_, err = c.Write(1)
		case len(data) == 0:
			_, err = c.Read(0, buf)
		case c.Progress().Received == c.Progress().Sent:
			c.Handled(func(*protocol.Progress) {})
			c.Received(protocol.Frame(protocol.KindStdout, data...))
		default:
			c.SendInput(false, func() { c.Sent(protocol.Frame(protocol.KindStdin, data...)) })
		}
	}
	log.Fatal(err)
}

func TestCallerSurvivesKills(t *testing.T) {
	const rounds, maxBlock = 40, 100000
	var want []byte
	for len(want) < (rounds+10)*maxBlock {
		want = binary.BigEndian.AppendUint64(want, rand.Uint64())
	}
	file, err := sys.MemoryFile("input", 0, want)
	testkit.Must(t, err)
	defer func() { _ = file.Close() }()
	_, _ = file.Seek(0, io.SeekStart)
	piped, feed := pipe(t)
	go func() { _, _ = feed.Write(want) }() // ends when the pipe is closed
	for name, input := range map[string]*os.File{"file": file, "pipe": piped} {
		c := createCaller(t, &protocol.Progress{})
		c.stage(reading)
		for round, at := 0, 0; round < rounds; round++ {
			r, w := pipe(t)
			_, _ = unix.SetNonblock(int(input.Fd()), false), unix.SetNonblock(int(w.Fd()), false)
			cmd := exec.Command(os.Args[0])
			cmd.Env, cmd.Stdin, cmd.Stdout, cmd.ExtraFiles = []string{daemonEnv + "=1"}, input, w, c.files
			cmd.Stderr = os.Stderr
			testkit.Must(t, cmd.Start())
			_ = w.Close()
			got := make([]byte, 1+rand.IntN(maxBlock))
			_, err := io.ReadFull(r, got)
			_, _ = cmd.Process.Kill(), cmd.Wait()
			rest, _ := io.ReadAll(r)
			if got = slices.Concat(got, rest); err != nil || !bytes.HasPrefix(want[at:], got) {
				t.Fatalf("%s, round %d: the data has changed (%v)", name, round, err)
			}
			at += len(got)
		}
	}
}

// An older release must see a torn caller while data is pending, and its progress must invalidate the journal.
func TestCallerSummary(t *testing.T) {
	published := protocol.Progress{Node: 2}
	c := createCaller(t, &published)
	if c.Received(protocol.Frame(protocol.KindStdout, 'a')); !published.Torn() {
		t.Error("unwritten output is not reported")
	}
	if c.Handled(func(*protocol.Progress) {}); published.Torn() || published.Received != protocol.HeadSize+1 {
		t.Errorf("after the frame: %+v", published)
	}
	next, request, err := reopen(t, c, published)
	testkit.Must(t, err)
	if next.Close(); string(request) != "request" {
		t.Errorf("request %q", request)
	}
	published.Received += 10
	if _, _, err := reopen(t, c, published); err == nil {
		t.Error("an outdated journal was opened")
	}
}

func TestCallerReplaysResult(t *testing.T) {
	c := createCaller(t, &protocol.Progress{})
	exit, late := protocol.ExitFrame(7<<8), protocol.Frame(protocol.KindStdout, 'a')
	for _, frame := range [][]byte{late, exit} {
		c.Received(frame)
		c.Handled(func(*protocol.Progress) {})
	}
	c.Received(late)
	if result, unhandled := c.Replay(); !bytes.Equal(result, exit) || !bytes.Equal(unhandled, late) {
		t.Errorf("replay %v and %v", result, unhandled)
	}
}

func TestWriteToFileIsNotGuessed(t *testing.T) {
	f, err := sys.MemoryFile("output", 0, []byte("abc"))
	testkit.Must(t, err)
	defer func() { _ = f.Close() }()
	if fd := int(f.Fd()); !undo(writing, fd, 3) || undo(writing, fd, 1) {
		t.Error("only a write that has not moved the offset may be repeated")
	}
}

// writeFrame writes the data of the current frame. Any signal can interrupt the wait for a worker.
func writeFrame(c *Caller, fd int) error {
	for c.Unwritten() > 0 {
		if _, err := c.Write(fd); err != nil && err != unix.EINTR {
			return err
		}
	}
	return nil
}

// A program may wait for a command before it reads the output, if that fits in a pipe.
func TestShortLinesDoNotFillPipe(t *testing.T) {
	c := createCaller(t, &protocol.Progress{})
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer closeAll([]*os.File{r, w})
	fd := int(w.Fd())
	testkit.Must(t, unix.SetNonblock(fd, true))
	for line := range 4097 { // the last one does not fit
		c.Received(protocol.Frame(protocol.KindStdout, []byte("a 16-byte line.\n")...))
		if err := writeFrame(c, fd); (err == unix.EAGAIN) != (line == 4096) {
			t.Fatalf("line %d: %v", line, err)
		}
		c.Handled(func(*protocol.Progress) {})
	}
}
