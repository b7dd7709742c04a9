package journal

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"
)

func TestReplies(t *testing.T) {
	r := Replies{Mem: make([]byte, 3*24), SlotSize: 24, IDAt: 8, ResultAt: 16}
	r.Slot(0).Claim(10, -5) // still executing
	r.Slot(1).Claim(11, -5)
	r.Slot(1).SetResult(42)
	binary.NativeEndian.PutUint64(r.Slot(1).Bytes(), 7)
	r.Slot(2).Claim(12, -5)
	r.Slot(2).Free()

	stored, err := binary.Append(nil, binary.NativeEndian, []int64{0, 10, -5, 7, 11, 42, 0, 0, -5})
	if err != nil || !bytes.Equal(r.Mem, stored) {
		t.Fatalf("stored %x, want %x (%v)", r.Mem, stored, err)
	}
	restarted := r
	restarted.Mem = stored
	var got [][3]int64
	for i, s := range restarted.All() {
		got = append(got, [3]int64{int64(i), int64(s.ID()), s.Result()})
	}
	if want := [][3]int64{{0, 10, -5}, {1, 11, 42}, {2, 0, -5}}; !slices.Equal(got, want) {
		t.Errorf("after a restart: got %v, want %v", got, want)
	}
}
