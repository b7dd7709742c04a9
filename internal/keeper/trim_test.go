package keeper

import (
	"slices"
	"testing"
)

func TestTrimmer(t *testing.T) {
	const mb = 1 << 20
	for _, c := range []struct {
		name    string
		scanned uint64
		steps   []uint64 // bytes allocated between heartbeats
		want    []int
	}{
		{"once after a burst", 0, []uint64{9 * mb, 0, 0, 0, 0, 0, 0, 0, 0, 0}, []int{4}},
		{"not while busy", 0, []uint64{9 * mb, 0, 0, 0, mb, 0, 0, 0, mb}, nil},
		{"not for little", 0, []uint64{mb, 0, 0, 0, 0, 0}, nil},
		{"not if the scan costs more", 100 * mb, []uint64{9 * mb, 0, 0, 0, 0, 0}, nil},
		{"after a trickle", 0, slices.Repeat([]uint64{mb / 4}, 17), []int{7, 15}},
	} {
		var trim trimmer
		var total uint64
		var got []int
		for i, step := range c.steps {
			if total += step; trim.due(total, c.scanned) {
				got = append(got, i)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: trims at heartbeats %v, want %v", c.name, got, c.want)
		}
	}
}
