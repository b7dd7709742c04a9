package rate

import (
	"slices"
	"testing"
)

func TestQuota(t *testing.T) {
	var q Quota
	got := make([]int, 6)
	for i, uid := range []uint32{1, 2, 3, 4, 5, 0} {
		for q.Take(uid, 64, 16) {
			got[i]++
		}
	}
	if want := []int{16, 16, 16, 12, 0, 4}; !slices.Equal(got, want) {
		t.Errorf("five users and root got %v, want %v", got, want)
	}
}
