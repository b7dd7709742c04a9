package detour

import (
	"strings"
	"testing"
)

func TestChoice(t *testing.T) {
	// A round lists the networks that would answer; "-" is none.
	for _, c := range []struct {
		name, rounds string
		want         int
	}{
		{"healthy", "012 012 012 012", 0},
		{"two losses", "012 12 12 012 12 12 012", 0},
		{"the first network fails", "012 12 12 12", 1},
		{"two networks fail", "012 2 2 2", 2},
		{"the peer is down", "012 - - - - -", 0},
		{"the peer returns", "- - - - 012 012 012", 0},
		{"the peer's daemon restarts during a detour", "12 12 12 - - - - 12", 1},
		{"the detour fails", "12 12 12 2 2 2", 2},
		{"the detour fails after a repair", "12 12 12 012 02 02 02", 0},
		{"a flapping link", "12 12 12 " + strings.Repeat(strings.Repeat("012 ", returnAfter-1)+"12 ", 3), 1},
		{"a lasting repair", "12 12 12 " + strings.Repeat("012 ", returnAfter), 0},
	} {
		ch := choice{streaks: make([]int, 3)}
		for round := range strings.FieldsSeq(c.rounds) {
			ch.record([]bool{strings.Contains(round, "0"), strings.Contains(round, "1"), strings.Contains(round, "2")})
		}
		if ch.current != c.want {
			t.Errorf("%s: network %d, want %d", c.name, ch.current, c.want)
		}
	}
}

func TestHealthyPeerCostsOneEcho(t *testing.T) {
	ch := choice{streaks: make([]int, 2)}
	ch.record([]bool{true, true})
	if !ch.tests(0) || ch.tests(1) {
		t.Errorf("tests the first network: %v; the second: %v", ch.tests(0), ch.tests(1))
	}
}
