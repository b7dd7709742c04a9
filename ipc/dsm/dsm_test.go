package dsm

import (
	"bufio"
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"testing"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/wire"
	"ssi/ipc/coherence"
)

func TestWindows(t *testing.T) {
	const k = pageSize
	whole := func() windows { return windows{{10 * k, 14 * k, 2 * k}} }
	grown := whole()
	if offset, ok := grown.reach(20 * k); !ok || offset != 12*k {
		t.Errorf("beyond its end: %d, %v", offset, ok)
	}
	if _, ok := whole().reach(9 * k); ok {
		t.Error("it reaches below its start")
	}
	for name, c := range map[string]struct{ got, want windows }{
		"grown":      {grown, windows{{10 * k, 21 * k, 2 * k}}},
		"a hole":     {whole().without(11*k, 12*k), windows{{10 * k, 11 * k, 2 * k}, {12 * k, 14 * k, 4 * k}}},
		"beside":     {whole().without(14*k, 15*k).without(0, 10*k), whole()},
		"all":        {whole().without(0, 99*k), nil},
		"moved":      {whole().moved(11*k, 30*k, 3*k).without(11*k, 14*k), windows{{10 * k, 11 * k, 2 * k}, {30 * k, 33 * k, 3 * k}}},
		"duplicated": {whole().moved(12*k, 30*k, 0), append(whole(), window{30 * k, 31 * k, 4 * k})},
	} {
		if !slices.Equal(c.got, c.want) {
			t.Errorf("%s: %x, want %x", name, c.got, c.want)
		}
	}
}

// serviceOf is one of node 1 that does not run.
func serviceOf(t *testing.T) *Service {
	s := newService(&iod.Host{Self: 1, Log: slog.New(slog.DiscardHandler)})
	var err error
	s.shelf, err = keeper.NewShelf()
	testkit.Must(t, err)
	return s
}

func memoryFile(t *testing.T, name, content string) *os.File {
	f, err := sys.MemoryFile(name, 0, []byte(content))
	testkit.Must(t, err)
	t.Cleanup(func() { _ = f.Close() })
	return f
}

// A page that cannot be read, or whose leaving cannot be noted, is not handed out, and stays as it is.
func TestPageThatCannotLeave(t *testing.T) {
	o, err := serviceOf(t).Share("file", File{File: memoryFile(t, "file", "data")})
	testkit.Must(t, err)
	defer o.Close()
	_ = o.marks.Close()
	if m := (memory{o}); m.Leaves(0) {
		t.Error("it leaves without a mark")
	} else if data, ok := m.Get(0); string(data) != "data" || !ok {
		t.Errorf("it has %q, %v", data, ok)
	}
	o.fd = -1
	if data, ok := (memory{o}).Get(0); ok {
		t.Errorf("what cannot be read is %q", data)
	}
}

// What is damaged costs the object that it is of, whose file is empty then.
func TestDamagedHeritage(t *testing.T) {
	const label = `{"Key":{"Home":1,"Name":"%s"}}`
	note := func(kind string, serial int, text string) *os.File {
		return memoryFile(t, fmt.Sprint(kind, " ", serial), text)
	}
	for name, sets := range map[string]func(file, other *os.File) [][]*os.File{
		"a torn label": func(file, other *os.File) [][]*os.File {
			return [][]*os.File{{note(objectNote, 2, label[:9]), file, other}}
		},
		"no marks": func(file, _ *os.File) [][]*os.File {
			return [][]*os.File{{note(objectNote, 2, label), file}}
		},
		"marks that cannot be read": func(file, other *os.File) [][]*os.File {
			_ = other.Close()
			return [][]*os.File{{note(objectNote, 2, label), file, other}}
		},
		"a mapping without its userfaultfd": func(file, other *os.File) [][]*os.File {
			return [][]*os.File{{note(mappingNote, 2, "{}")}, {note(objectNote, 2, label), file, other}}
		},
		"a torn mapping, one of no object, and a stranger": func(file, other *os.File) [][]*os.File {
			return [][]*os.File{{note(objectNote, 2, label), file, other}, {note(mappingNote, 2, "{"), memoryFile(t, "", "")},
				{note(mappingNote, 3, "{}"), memoryFile(t, "", "")}, {note("what", 4, ""), memoryFile(t, "", "")}}
		},
	} {
		s, left, file := serviceOf(t), heritage{}, memoryFile(t, "file", "data")
		kept, err := sys.Dup(file)
		testkit.Must(t, err)
		left.take(s, []*os.File{note(objectNote, 1, fmt.Sprintf(label, "whole")), memoryFile(t, "", "data"), memoryFile(t, "", "")})
		for _, set := range sets(kept, memoryFile(t, "", "")) {
			left.take(s, set)
		}
		left.resume(s)
		st, err := file.Stat()
		testkit.Must(t, err)
		if whole := s.objects[Key{1, "whole"}]; len(s.objects) != 1 || whole == nil || whole.Size() != 4 || st.Size() != 0 {
			t.Errorf("%s: the objects are %v, and the damaged one has %d bytes", name, s.objects, st.Size())
		}
	}
}

// What is taken for a frame is within the limits, and is written as the same bytes.
func FuzzFrame(f *testing.F) {
	f.Add((&frame{7, "sysv/1", coherence.Message{Kind: coherence.Grant, Access: coherence.Write, N: 3, Data: []byte("a")}}).append(nil))
	f.Add((&frame{0, "", coherence.Message{Kind: coherence.Want, N: 1 << 52}}).append(nil))
	f.Add((&frame{0, "", coherence.Message{Kind: coherence.Yield, Data: make([]byte, pageSize+1)}}).append(nil))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Add([]byte{0, 0, 0, 1, 0})
	f.Fuzz(func(t *testing.T, stream []byte) {
		b, err := wire.Prefixed(maxFrame).Peek(bufio.NewReaderSize(bytes.NewReader(stream), eagerBytes))
		if err != nil {
			return
		}
		got, err := decodeFrame(b[lengthSize:])
		if err == nil && (!bytes.Equal(got.append(nil), b) || len(got.Data) > pageSize ||
			got.Kind == coherence.Want && got.N >= 1<<51) {
			t.Errorf("%x is taken for %+v", b, got)
		}
	})
}

// A node that has copies of pages is not given up because it does not answer.
func TestSilentMemberIsAwaited(t *testing.T) {
	s := serviceOf(t)
	close(s.settled)
	o, err := s.Share("test/silent", File{File: memoryFile(t, "object", "text")})
	testkit.Must(t, err)
	l := &link{s: s, node: 2, ctx: t.Context()}
	s.links[l.node] = l
	timeout := errno.New(errno.Timeout, "open", l.node, "no answer")
	if l.mustWait(timeout) {
		t.Error("a node without pages is awaited")
	}
	o.direct(nil)
	o.home.Receive(l.node, coherence.Message{Kind: coherence.Join})
	if !l.mustWait(timeout) {
		t.Error("a silent member is given up")
	}
}
