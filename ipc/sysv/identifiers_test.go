package sysv

import (
	"testing"

	"ssi/internal/call"
)

// TestNextIdentifier: no identifier can be that of an object that is away, wherever the kernel finds a free index.
func TestNextIdentifier(t *testing.T) {
	for _, c := range []struct {
		highest, away int32
		known         bool
	}{{0, -1, true}, {0, -1, false}, {0, 900, true}, {0, crowded, true}, {crowded, 900, true}, {crowded, -1, true}} {
		for made := uint32(0); made < 1<<19; made += 97 {
			next := int32(nextIdentifier(2, made, c.highest, c.away, c.known))
			reserved := turnOf(next) == reservedTurn
			if call.Home(next) != 2 || !reserved && (!c.known || indexOf(next) <= c.away) ||
				reserved && c.known && c.away < 0 || c.highest >= crowded && indexOf(next) >= turns {
				t.Fatalf("%+v: object %d gets %#x", c, made, next)
			}
		}
	}
}
