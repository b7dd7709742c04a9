package names

import (
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestListRepeatsAfterMoves(t *testing.T) {
	here, there := &Table{}, &Table{}
	for b := range buckets {
		here.versions[b], there.versions[b] = newVersion(), newVersion()
	}
	rounds := func(during func(round int)) (n int) {
		testkit.Must(t, here.List(func() (map[id.Node][]byte, error) {
			n++
			during(n)
			return map[id.Node][]byte{2: there.Versions(), 3: nil}, nil
		}))
		return n
	}
	testkit.Equal(t, "with unknown versions", rounds(func(int) {}), 2)
	testkit.Equal(t, "without a move", rounds(func(int) {}), 1)
	for _, from := range []*Table{here, there} {
		testkit.Equal(t, "with a move in two rounds", rounds(func(round int) {
			if round <= 2 {
				from.Moved("a")
			}
		}), 3)
	}
	testkit.Equal(t, "with other names that move", rounds(func(round int) { there.Moved(string(rune('a' + round))) }), 2)
	testkit.Equal(t, "with endless moves", rounds(func(int) { there.Moved("a") }), maxListRounds)
}
