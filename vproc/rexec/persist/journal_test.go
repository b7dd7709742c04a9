package persist

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

func create(t *testing.T) *Journal {
	t.Helper()
	j, err := Create([]byte("description"), Files{})
	testkit.Must(t, err)
	t.Cleanup(j.Close)
	testkit.Must(t, j.AddStages(true, protocol.KindStdout))
	return j
}

func copyFiles(t *testing.T, j *Journal) (set []*os.File) {
	t.Helper()
	for _, f := range j.set() {
		dup, err := sys.Dup(f)
		testkit.Must(t, err)
		t.Cleanup(func() { _ = dup.Close() })
		set = append(set, dup)
	}
	return set
}

// restart returns the journal as the next daemon finds it.
func restart(t *testing.T, j *Journal) *Journal {
	t.Helper()
	next, description, err := Open(copyFiles(t, j))
	testkit.Must(t, err)
	t.Cleanup(next.Close)
	if j.Close(); string(description) != "description" || next.Files()[Stdin] != nil {
		t.Fatalf("description %q, files %v", description, next.Files())
	}
	return next
}

func pipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	ends, err := sys.Pipe(sys.PipeBuffer)
	testkit.Must(t, err)
	r, w = os.NewFile(uintptr(ends[0]), "r"), os.NewFile(uintptr(ends[1]), "w")
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	return r, w
}

func TestOutputIsSentOnce(t *testing.T) {
	j := create(t)
	r, w := pipe(t)
	expect := func(want string) {
		t.Helper()
		for range 2 { // the next daemon may be killed too
			j = restart(t, j)
			if got := j.Output(protocol.KindStdout).Unsent(); string(got) != want {
				t.Fatalf("unsent %q, want %q", got, want)
			}
		}
	}
	expect("")
	_, err := w.WriteString("read")
	testkit.Must(t, err)
	_, err = j.Output(protocol.KindStdout).ReadPipe(int(r.Fd()), make([]byte, 9))
	testkit.Must(t, err)
	j.Sent(protocol.Frame(protocol.KindStderr, 'x'))
	expect("read")
	j.Sent(protocol.Frame(protocol.KindStdout, []byte("read")...))
	_, err = unix.Write(j.stage(0)[1], []byte("staged"))
	testkit.Must(t, err)
	expect("staged")
	j.Sent(protocol.Frame(protocol.KindStdout, []byte("staged")...))
	expect("")
}

// The daemon restarts whenever the command's pipe is full. The data wraps around the end of the ring.
func TestInputIsWrittenOnce(t *testing.T) {
	const start = inputSize - 5000
	j := create(t)
	j.Update(func(s *State) { s.Input.received, s.Input.staged = start, start })
	r, w := pipe(t)
	want := make([]byte, 5*sys.PipeBuffer+7)
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	j.Received(protocol.Frame(protocol.KindStdin, want...))
	var got bytes.Buffer
	for got.Len() < len(want) {
		j = restart(t, j)
		j.RecoverInput()
		j = restart(t, j)
		written, rest := j.RecoverInput()
		if int(written) != start+got.Len() || !bytes.Equal(rest, want[got.Len():]) {
			t.Fatalf("after %d bytes: written %d, rest %d", got.Len(), written-start, len(rest))
		}
		testkit.Must(t, w.SetWriteDeadline(time.Now().Add(5*time.Millisecond)))
		n, err := j.WriteInput(w, rest)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			testkit.Must(t, err)
		}
		_, err = io.CopyN(&got, r, int64(n))
		testkit.Must(t, err)
	}
	if !bytes.Equal(got.Bytes(), want) {
		t.Error("the command read other data")
	}
}

func TestUnhandledFrameTakesEffectOnce(t *testing.T) {
	j, line := create(t), bytes.Repeat([]byte("y"), 99)
	r, w := pipe(t)
	for n := 1; n <= 2; n++ {
		frame := protocol.Frame(protocol.KindTTYInput, line...)
		j.Received(frame)
		_, err := j.ForFrame().Write(w, line[:10]) // a partial write, during which the daemon is killed
		testkit.Must(t, err)
		for range 2 {
			if j = restart(t, j); !bytes.Equal(j.Unhandled(), frame) {
				t.Fatalf("unhandled %q", j.Unhandled())
			}
			j.Type(w, line)
		}
		if j.Update((*State).Handled); j.Unhandled() != nil || sys.Unread(int(r.Fd())) != n*len(line) {
			t.Fatalf("frame %d: unhandled %q, %d bytes written", n, j.Unhandled(), sys.Unread(int(r.Fd())))
		}
	}
}

func TestOtherFormatIsRefused(t *testing.T) {
	j := create(t)
	j.head.version++
	if _, _, err := Open(copyFiles(t, j)); err == nil {
		t.Error("a journal of another version was opened")
	}
}
