package service

import (
	"fmt"
	"strconv"
	"strings"

	"ssi/internal/api"
	"ssi/internal/id"
)

// Kinds of places, as [X-SSI] of a unit file has them after Place=; a number is that of a node.
const (
	PlaceEvery = "every" // on every node, each for itself
	PlaceHere  = "here"  // on the node that has the root on its disk
	PlaceInit  = "init"  // on the node that holds init
	PlaceAny   = "any"   // on one node, or on as many as any=2 says
)

// maxCopies bounds any=N.
const maxCopies = 64

// Place is where a service runs.
type Place struct {
	Kind   string  // one of the constants; "" is Node
	Node   id.Node // the only one
	Copies int     // on how many nodes, for PlaceAny and PlaceEvery
}

// copiesOf is on how many nodes a service may run.
func copiesOf(u api.ServiceUnit) int {
	p, _ := ParsePlace(u.Place) // nowhere else than where it is
	return max(p.Copies, 1)
}

// ParsePlace reads a place.
func ParsePlace(text string) (Place, error) {
	kind, count, counted := strings.Cut(text, "=")
	switch {
	case kind == PlaceAny && !counted:
		return Place{Kind: kind, Copies: 1}, nil
	case kind == PlaceAny:
		n, err := strconv.Atoi(count)
		if err != nil || n < 1 || n > maxCopies {
			return Place{}, fmt.Errorf("place %q: the number of nodes must be 1 to %d", text, maxCopies)
		}
		return Place{Kind: kind, Copies: n}, nil
	case text == PlaceEvery:
		return Place{Kind: kind, Copies: int(id.MaxNode)}, nil
	case text == PlaceHere || text == PlaceInit:
		return Place{Kind: kind}, nil
	}
	if n, err := strconv.ParseUint(text, 10, 16); err == nil && id.Node(n).Valid() {
		return Place{Node: id.Node(n)}, nil
	}
	return Place{}, fmt.Errorf("place %q: must be %s, %s, %s, %s, %s=2 or a node number", text, PlaceInit,
		PlaceEvery, PlaceHere, PlaceAny, PlaceAny)
}
