package service

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"ssi/internal/api"
	"ssi/internal/id"
)

// Nodes with a root of their own have unit files of their own, too. What has a place there is run by one of those
// whose files fit what was said last about it.

// agree reports whether two files say the same.
func agree(a, b api.ServiceUnit) bool {
	a.From, b.From = "", ""
	return a == b
}

// fits reports whether a node with these files can run a service as the cluster has it. The place may be another one:
// nodes hear of a new one in turn, and the service is not to move for that.
func fits(own, all api.ServiceUnit) bool {
	return own.Place != "" && (own.Place == PlaceEvery) == (all.Place == PlaceEvery) &&
		own.Address == all.Address && own.Data == all.Data
}

// agrees reports whether a node can run a service: all that share a root can, and another one if its files fit.
func agrees(s *api.ServiceState, name string, n id.Node) bool {
	units, own := s.Own[n]
	return !own || fits(units[name], s.Units[name])
}

// declare notes what the files of a node say that has a root of its own. before is what they said when this life of
// its daemon last looked, nil at first. What changed since counts for all; what gets its place only now may run there.
func declare(s *api.ServiceState, self id.Node, own, before map[string]api.ServiceUnit) {
	for name, u := range own {
		old, placed := before[name]
		now, known := s.Units[name]
		if !known || before != nil && !agree(old, u) && !agree(now, u) {
			s.Units[name] = u
		}
		if before != nil && !placed && !slices.Contains(s.Held[name], self) {
			hold(s, name, self, true)
		}
	}
	for name := range s.Own[self] {
		if _, still := own[name]; still {
			continue
		}
		hold(s, name, self, false) // it runs there as any other
		if !slices.ContainsFunc(slices.Collect(maps.Keys(s.Own)),
			func(n id.Node) bool { _, ok := s.Own[n][name]; return ok && n != self }) {
			delete(s.Units, name)
			delete(s.Moved, name)
			s.Stamp = "" // nodes with a common root say it again if theirs has it
		}
	}
	s.Own[self] = maps.Clone(own)
	if s.Own[self] == nil {
		s.Own[self] = map[string]api.ServiceUnit{}
	}
}

// disputes says where the files of this node differ from those of others, by name.
func disputes(s *api.ServiceState, own map[string]api.ServiceUnit, installed func(name string) bool) (wrong []string) {
	for _, name := range slices.Sorted(maps.Keys(s.Units)) {
		u, ok := own[name]
		switch {
		case ok && !fits(u, s.Units[name]):
			wrong = append(wrong,
				fmt.Sprintf("%s differs from other nodes, so %s does not run here; "+
					"run `ssi service place` to update all nodes", u.From, name))
		case ok && !agree(u, s.Units[name]):
			wrong = append(wrong, fmt.Sprintf("%s sets %q, but other nodes set %q, which applies", u.From, u.Place,
				s.Units[name].Place))
		case !ok && name != api.ServiceOthers && installed(name):
			wrong = append(wrong, fmt.Sprintf("%s has a placement (%s) on other nodes but not here, "+
				"where it runs independently; run `ssi service place` to update all nodes", name, s.Units[name].Place))
		}
	}
	return wrong
}

// release lets services go that have no place any more: they run on, unless they are not installed any more.
func release(own found) error {
	for _, name := range flagged() {
		if _, placed := own.Units[name]; placed || !Installed("", name) {
			continue
		}
		if err := errors.Join(dropAddress(addressOf(name)), os.Remove(flag(name))); err != nil {
			return err
		}
	}
	return nil
}
