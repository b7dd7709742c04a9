package dsm

import (
	"bufio"
	"bytes"
	"slices"
	"testing"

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

// What is taken for a frame is within the limits, and is written as the same bytes.
func FuzzFrame(f *testing.F) {
	f.Add((&frame{7, "sysv/1", coherence.Message{Kind: coherence.Grant, Access: coherence.Write, N: 3, Data: []byte("a")}}).append(nil))
	f.Add((&frame{0, "", coherence.Message{Kind: coherence.Want, N: 1 << 52}}).append(nil))
	f.Add((&frame{0, "", coherence.Message{Kind: coherence.Yield, Data: make([]byte, pageSize+1)}}).append(nil))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Add([]byte{0, 0, 0, 1, 0})
	f.Fuzz(func(t *testing.T, stream []byte) {
		b, err := nextFrame(bufio.NewReaderSize(bytes.NewReader(stream), eagerBytes), true)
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
