package place

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/id"
)

func TestSearch(t *testing.T) {
	for _, c := range []struct {
		name      string
		redirects []id.Node // the answers, in order
		want      string    // the nodes asked after each; 0 means absent
	}{
		{"unknown at home", []id.Node{0}, "0"},
		{"exited", []id.Node{2, 0, 2, 0}, "2 1 2 0"},
		{"exited, and so has the surrogate", []id.Node{2, 0, 0}, "2 1 0"},
		{"outdated redirect", []id.Node{2, 0, 3, 0, 2}, "2 1 3 1 2"},
		{"in transit", []id.Node{2, 2, 2, 2, 3}, "2 wait 1 2 wait 1 3"},
		{"in transit between two absences", []id.Node{2, 0, 2, 2, 2, 0, 2, 0}, "2 1 2 wait 1 2 1 2 0"},
		{"in transit on the only node to ask", []id.Node{1}, "0"},
		{"circle", []id.Node{2, 3, 2}, "2 3 0"},
	} {
		search, n := Search{First: 1}, id.Node(1)
		var got []string
		for _, redirect := range c.redirects {
			var inTransit bool
			if n, inTransit = search.Next(n, redirect); inTransit {
				got = append(got, "wait")
			}
			got = append(got, fmt.Sprint(int(n)))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: %v, want %s", c.name, got, c.want)
		}
	}
}
