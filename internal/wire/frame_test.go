package wire

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

// Reading and peeking agree on every frame and error, however the stream is split.
func TestFormat(t *testing.T) {
	for _, c := range []struct {
		name         string
		format       Format
		stream, body string
		err          error
	}{
		{"prefixed", Prefixed(2), "\x00\x00\x00\x02abc", "ab", nil},
		{"tagged", Tagged(2), "\xff\x00\x00\x02abc", "ab", nil},
		{"length inside the header", Format{5, 1, 2, 9}, "x\x00\x01yzab", "a", nil},
		{"empty body", Prefixed(2), "\x00\x00\x00\x00", "", nil},
		{"no frame", Prefixed(2), "", "", io.EOF},
		{"short header", Prefixed(2), "\x00", "", io.ErrUnexpectedEOF},
		{"missing body", Prefixed(2), "\x00\x00\x00\x02", "", io.ErrUnexpectedEOF},
		{"short body", Prefixed(2), "\x00\x00\x00\x02a", "", io.ErrUnexpectedEOF},
		{"one byte too long", Tagged(2), "\x00\x00\x00\x03abc", "", ErrTooLong},
		{"largest length", Prefixed(2), "\xff\xff\xff\xff", "", ErrTooLong},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := bufio.NewReader(iotest.OneByteReader(strings.NewReader(c.stream)))
			if b := c.format.Buffered(r); b != nil || r.Buffered() != 0 {
				t.Errorf("Buffered read from the stream, and returned %q", b)
			}
			frame, err := c.format.Peek(r)
			if !errors.Is(err, c.err) || err == nil && string(frame[c.format.HeadSize:]) != c.body {
				t.Errorf("Peek = %q, %v", frame, err)
			}
			if b := c.format.Buffered(r); (b == nil) != (err != nil) || b != nil && !bytes.Equal(b, frame) {
				t.Errorf("Buffered = %q after Peek returned %q, %v", b, frame, err)
			}
			var body []byte
			n, err := c.format.ReadHead(r, make([]byte, 8))
			if err == nil {
				body, err = ReadBody(r, nil, n)
			}
			if !errors.Is(err, c.err) || err == nil && string(body) != c.body {
				t.Errorf("read %q, %v", body, err)
			}
		})
	}
}

func TestFormatDoesNotAllocate(t *testing.T) {
	r, buf := bufio.NewReader(strings.NewReader(strings.Repeat("k\x00\x00\x02ab", 20))), make([]byte, 4)
	allocs := testing.AllocsPerRun(10, func() {
		_, err1 := Tagged(2).Peek(r)
		n, err2 := Tagged(2).ReadHead(r, buf)
		_, err3 := ReadBody(r, buf, n)
		if err := cmp.Or(err1, err2, err3); err != nil {
			t.Fatal(err)
		}
	})
	if allocs != 0 {
		t.Errorf("%v allocations, want 0", allocs)
	}
}
