package rate

import "testing"

func TestShares(t *testing.T) {
	var table Shares
	fill := func(uid uint32) (n int) {
		for ; table.Allows(uid, 1024); n++ {
			table.Add(uid)
		}
		return n
	}
	if first, second := fill(1), fill(2); first != 720 || second != 180 {
		t.Errorf("two users got %d and %d", first, second)
	}
	for uid := range uint32(100) {
		fill(3 + uid)
	}
	if n := fill(0); n != 64 {
		t.Errorf("root got %d", n)
	}
	for range 720 {
		table.Remove(1)
	}
	if n := fill(1); n != 492 {
		t.Errorf("after releasing everything, the first user got %d", n)
	}
}

func TestSharesOfManyUnits(t *testing.T) {
	var s Shares
	if !s.AllowsN(1, 720, 1024) || s.AllowsN(1, 721, 1024) || !s.AllowsN(0, 1024, 1024) || s.AllowsN(0, 1025, 1024) {
		t.Error("AllowsN differs from repeated calls of Allows")
	}
	if s.AddN(1, 2000); !s.AllowsN(1, 0, 1024) || !s.AllowsN(1, -1, 1024) {
		t.Error("a user beyond the limit may not keep or return units")
	}
}
