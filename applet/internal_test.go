package applet

import (
	"bytes"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"ssi/internal/api"
)

func TestShutdownTime(t *testing.T) {
	now := time.Date(2026, 1, 2, 12, 0, 30, 0, time.UTC)
	for when, want := range map[string]time.Duration{
		"now": 0, "+0": 0, "+5": 5 * time.Minute,
		"12:01": 30 * time.Second, "12:00": 24*time.Hour - 30*time.Second, "23:59": 12*time.Hour - 90*time.Second,
	} {
		if got, err := shutdownTime(when, now); err != nil || got != want {
			t.Errorf("%s: %v, %v; want %v", when, got, err, want)
		}
	}
	for _, when := range []string{"", "soon", "+", "+-5", "+1h", "+5.5", "+10081", "24:00", "12", "5"} {
		got, err := shutdownTime(when, now)
		if _, ok := errors.AsType[*UsageError](err); !ok {
			t.Errorf("%q is taken as %v, %v", when, got, err)
		}
	}
}

func TestAge(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-time.Second: "0s", 999 * time.Millisecond: "0s", 59 * time.Second: "59s", 60 * time.Second: "1m00s",
		time.Hour - 1: "59m59s", 25 * time.Hour: "1d01h", 400 * 24 * time.Hour: "400d00h",
	} {
		if got := age(d); got != want {
			t.Errorf("%v: %s, want %s", d, got, want)
		}
	}
}

func TestShow(t *testing.T) {
	for in, want := range map[string]string{
		"": `""`, "plain": "plain", "two words": "two words", "ü": "ü", "a\nb": `"a\nb"`, `"`: `"\""`, "\xff": `"\xff"`, "\x1b[2J": `"\x1b[2J"`,
	} {
		if got := show([]byte(in)); got != want {
			t.Errorf("%q: %s, want %s", in, got, want)
		}
	}
}

func TestMeant(t *testing.T) {
	root := namesOf(Table())
	for typed, want := range map[string]string{
		"onnod": "onnode", "clusternam": "clustername", "onal": "onall", "doktor": "doctor", "xyzzy": "", "": "",
	} {
		if got := meant(root, typed); (want == "") != (got == "") || !strings.Contains(got, want) {
			t.Errorf("%q: %q, want %q", typed, got, want)
		}
	}
}

// Lines of several writers never mix, whatever the pieces they come in.
func TestLineWriter(t *testing.T) {
	streams := newStreams()
	var out bytes.Buffer
	var wg sync.WaitGroup
	const writers, lines = 8, 200
	for i := range writers {
		wg.Go(func() {
			name := string(rune('a' + i))
			w := &lineWriter{by: &writer{s: streams, prefix: name + ": "}, w: &out}
			text := strings.Repeat(strings.Repeat(name, 30)+"\n", lines)
			for size := 1; len(text) > 0; size = size%40 + 1 {
				n, err := w.Write([]byte(text[:min(size, len(text))]))
				if err != nil {
					t.Error(err)
				}
				text = text[n:]
			}
			w.flush()
		})
	}
	wg.Wait()
	n := 0
	for line := range strings.Lines(out.String()) {
		n++
		name := line[:1]
		if line != name+": "+strings.Repeat(name, 30)+"\n" {
			t.Fatalf("a mixed line: %q", line)
		}
	}
	if n != writers*lines {
		t.Errorf("%d lines, want %d", n, writers*lines)
	}
}

// A line of any length stays one, with one prefix, and is not held back as a whole. Who
// writes something else waits for its end.
func TestLongLine(t *testing.T) {
	for _, c := range []struct{ prefix, end, want string }{
		{"n: ", "", "n: LONG\nn: next\n"},
		{"n: ", "\n", "n: LONG\nn: next\n"},
		{"", "", "LONGnext\n"},
		{"", "\n", "LONG\nnext\n"},
	} {
		streams := newStreams()
		var out bytes.Buffer
		first := &lineWriter{by: &writer{s: streams, prefix: c.prefix}, w: &out}
		long := ""
		write := func(text string) {
			if n, err := first.Write([]byte(text)); err != nil || n != len(text) {
				t.Fatal(n, err)
			}
			long += text
		}
		for range 100 {
			write(strings.Repeat("x", 4096))
			if len(first.rest) > maxLine {
				t.Fatalf("%d bytes are held back", len(first.rest))
			}
		}
		done := make(chan struct{})
		go func() {
			defer close(done)
			second := &lineWriter{by: &writer{s: streams, prefix: c.prefix}, w: &out}
			_, _ = second.Write([]byte("next\n"))
			second.flush()
		}()
		write("end" + c.end)
		first.flush()
		<-done
		want := strings.Replace(c.want, "LONG", strings.TrimSuffix(long, "\n"), 1)
		if out.String() != want {
			t.Errorf("prefix %q, end %q: %d bytes, want %d, ending in %q", c.prefix, c.end, out.Len(), len(want), want[len(want)-20:])
		}
	}
}

func TestStrays(t *testing.T) {
	for n, want := range map[uint64]string{0: "", 2: "; this node allocated PIDs outside its range 2 times"} {
		if got := strays(&api.ClusterStatus{Strays: n}); got != want {
			t.Errorf("%d: %q", n, got)
		}
	}
}
