package protocol

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/testkit"
)

func sample(term bool) *Request {
	r := &Request{Spec: proc.Spec{Argv: []string{"vi", ""}, Env: []string{"A=b"}, Dir: "/tmp", UID: 7}, Files: SplitStderr}
	if term {
		cc := make([]byte, 18)
		cc[4] = 4
		r.Term = &api.Term{Iflag: 1, Oflag: 2, Cflag: 3, Lflag: 4, Cc: cc, Rows: 5, Cols: 6}
		r.Spec.Session = true
	}
	return r
}

func TestRequestSurvivesTheWire(t *testing.T) {
	lasting := sample(true)
	lasting.Term.Controls = true
	lasting.Session = Session{Token: [TokenSize]byte{1, 2, 3}, Caller: 4, Inode: 5}
	started, both := sample(false), sample(false)
	started.Started, both.Started, both.Locks = 7, 8, "[]"
	for _, r := range []*Request{sample(false), sample(true), lasting, started, both} {
		b, err := r.Append(nil)
		testkit.Must(t, err)
		got, _, err := ReadOpening(bytes.NewReader(b))
		testkit.Must(t, err)
		if d := cmp.Diff(r, got); d != "" {
			t.Error(d)
		}
		for i := range b {
			if _, _, err := ReadOpening(bytes.NewReader(b[:i])); err == nil {
				t.Errorf("%d of %d bytes were accepted", i, len(b))
			}
		}
	}
	r := sample(true)
	r.Spec.Session = false // a terminal without a leader
	b, err := r.Append(nil)
	testkit.Must(t, err)
	if _, _, err := ReadOpening(bytes.NewReader(b)); err == nil {
		t.Error("a terminal without a session was accepted")
	}
}

func TestFrames(t *testing.T) {
	var b bytes.Buffer
	sizes := []int{0, 1, 600, 5000, MaxData}
	for _, n := range sizes {
		b.Write(Frame(KindStdout, bytes.Repeat([]byte{byte(n)}, n)...))
	}
	whole := bytes.Clone(b.Bytes())
	r := FrameReader{R: &b}
	var again []byte
	for _, n := range sizes {
		k, data, err := r.Next()
		if err != nil || k != KindStdout || len(data) != n {
			t.Fatalf("%d: kind %d, %d bytes, %v", n, k, len(data), err)
		}
		again = append(again, r.Whole()...)
	}
	if _, _, err := r.Next(); err != io.EOF {
		t.Errorf("at the end: %v", err)
	}
	if !bytes.Equal(whole, again) {
		t.Error("frames changed on the way")
	}
	for _, bad := range [][]byte{{0, 0, 0, 0}, {200, 0, 0, 0}, {byte(KindStdin), 2, 0, 1}} {
		if _, _, err := (&FrameReader{R: bytes.NewReader(bad)}).Next(); !errors.Is(err, resume.ErrFrame) {
			t.Errorf("%v: %v", bad, err)
		}
	}
}

func TestFailureOnTheWire(t *testing.T) {
	f := Failf(errno.Fenced, 3, "evil\x1b[2J\ntext")
	got, err := DecodeFailure(f.Frame()[HeadSize:])
	if err != nil || got.Status != 255 || got.Err.Kind != errno.Fenced || got.Error() != "node 3: evil [2J text" {
		t.Errorf("%v, %v", got, err)
	}
	if f := Failf(errno.Other, 1, "%s", strings.Repeat("x", 2*maxText)); len(f.Frame()) != HeadSize+4+maxText {
		t.Errorf("%d bytes", len(f.Frame()))
	}
}

func FuzzRequest(f *testing.F) {
	for _, term := range []bool{false, true} {
		b, err := sample(term).Append(nil)
		testkit.Must(f, err)
		f.Add(b[4:])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := decodeRequest(b)
		if err != nil {
			return
		}
		again, err := r.Append(nil)
		testkit.Must(t, err)
		got, err := decodeRequest(again[4:])
		if err != nil || !cmp.Equal(r, got) {
			t.Fatal(err)
		}
	})
}

func FuzzFrames(f *testing.F) {
	f.Add(append(Frame(KindStdout, 1, 2), Frame(KindExit, 1, 2, 3)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := FrameReader{R: bytes.NewReader(b)}
		for {
			k, data, err := r.Next()
			if err != nil {
				return
			}
			if len(data) > MaxData || len(r.Whole()) != HeadSize+len(data) {
				t.Fatalf("kind %d, %d bytes", k, len(data))
			}
			if k == KindError {
				if f, err := DecodeFailure(data); err == nil && strings.ContainsAny(f.Error(), "\x1b\n\x7f") {
					t.Fatalf("%q", f.Error())
				}
			}
		}
	})
}
