package keeper

import (
	"errors"
	"io"
	"net"
	"os"
	"reflect"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// keepOne is a PID 1 that keeps one file.
func keepOne(conn *net.UnixConn) {
	var kept []*os.File
	defer func() { CloseAll(kept) }()
	for buf := make([]byte, MaxPacket); ; {
		n, files, err := Receive(conn, buf)
		switch {
		case err != nil || n == 0:
			return
		case Op(buf[0]) == OpPut:
			CloseAll(kept)
			kept = files
			_, _ = conn.Write(Answer(Done))
		case kept == nil:
			_, _ = conn.Write(Answer(NotKept))
		default:
			_ = sys.Control(kept[0], func(fd int) error {
				_, _, err := conn.WriteMsgUnix(Answer(Done), unix.UnixRights(fd), nil)
				return err
			})
		}
	}
}

// crash closes the descriptors of a shelf, as the end of its process does.
func crash(s *Shelf, boxes []*Box) {
	for _, b := range append(boxes, &Box{ends: s.ends}) {
		_, _ = unix.Close(b.ends[0]), unix.Close(b.ends[1])
	}
}

func TestShelfOutlivesItsRole(t *testing.T) {
	c, far := pair(t, func(proc.Exit) {})
	done := make(chan struct{})
	go func() { defer close(done); keepOne(far) }()
	defer func() { _ = c.Close(); <-done }()

	var s *Shelf
	var boxes []*Box
	put := func(files []*os.File) {
		b, err := s.Put(files...)
		testkit.Must(t, err)
		CloseAll(files)
		boxes = append(boxes, b)
	}
	restart := func() (found [][]string) {
		if s != nil {
			crash(s, boxes)
		}
		var err error
		s, err = NewShelf()
		boxes = nil
		testkit.Must(t, errors.Join(err, c.Replace("shelf", s, func(files []*os.File) {
			var texts []string
			for _, f := range files {
				text, _ := io.ReadAll(io.NewSectionReader(f, 0, 99))
				texts = append(texts, string(text))
			}
			found = append(found, texts)
			put(files)
		})))
		return found
	}
	if found := restart(); found != nil {
		t.Fatalf("the first role finds %q", found)
	}
	var want [][]string
	for i := range 100 { // more than the queue of a socket takes by default
		var files []*os.File
		var texts []string
		for j := range 1 + i%MaxSet {
			texts = append(texts, strconv.Itoa(100*i+j))
			f, err := sys.MemoryFile("kept", 0, []byte(texts[j]))
			testkit.Must(t, err)
			files = append(files, f)
		}
		if put(files); i%3 != 0 {
			want = append(want, texts)
			continue
		}
		if boxes[len(boxes)-1].Drop(); i < 99 { // the next set gets that box
			boxes = boxes[:len(boxes)-1]
		}
	}
	for range 2 {
		if found := restart(); !reflect.DeepEqual(found, want) {
			t.Fatalf("the next role finds %q, want %q", found, want)
		}
	}
	crash(s, boxes)
}

func TestShelfHoldsFilesUntilDrop(t *testing.T) {
	s, err := NewShelf()
	testkit.Must(t, err)
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer r.Close()
	if _, err := s.Put(slices.Repeat([]*os.File{w}, MaxSet+1)...); err == nil {
		t.Error("it takes more files than it gives back")
	}
	b, err := s.Put(w)
	testkit.Must(t, errors.Join(err, w.Close()))
	defer crash(s, []*Box{b})
	if _, err := s.Put(w); err == nil {
		t.Error("it takes a closed file")
	}
	hungUp := func() bool { return sys.Events(int(r.Fd()), unix.POLLIN) != 0 }
	if hungUp() {
		t.Error("the pipe has no writer while that is kept")
	}
	if b.Drop(); !hungUp() {
		t.Error("the pipe has a writer after that was dropped")
	}
}
