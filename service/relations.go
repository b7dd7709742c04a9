package service

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/unit"

	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/whole"
)

// The relations between placed services come from their unit files and not from a graph, because every node needs
// them before it takes its first service.

// bootTime is how long a service waits for a predecessor whose node is alive but does not run services yet.
const bootTime = 90 * time.Second

// relate sets f.After and f.Groups.
func (f *found) relate(root string) {
	f.After, f.Groups = map[string][]string{}, maps.Clone(f.Follows)
	for _, name := range slices.Sorted(maps.Keys(f.Units)) {
		for _, o := range unitOptions(root, name) {
			for word := range strings.FieldsSeq(o.Value) {
				if !f.placed(f.unit(word)) {
					continue
				}
				switch other := stem(f.unit(word)); o.Name {
				case "After":
					f.After[name] = append(f.After[name], other)
				case "Before":
					f.After[other] = append(f.After[other], name)
				case "BindsTo", "Requisite", "JoinsNamespaceOf":
					f.tie(other, name)
				case "Upholds", "OnFailure", "OnSuccess":
					f.tie(name, other)
				}
			}
		}
	}
}

// unitOptions returns the [Unit] section of a service, with the specifiers for its name resolved.
func unitOptions(root, name string) (all []*unit.UnitOption) {
	files := filesOf(root, name+".service")
	prefix, instance, templated := strings.Cut(name, "@")
	if templated {
		files = append(files, filesOf(root, prefix+"@.service")...)
	}
	specifiers := strings.NewReplacer("%i", instance, "%p", prefix, "%N", name, "%n", name+".service", "\\\n", " ")
	for _, file := range files {
		text, _ := whole.Read(file, maxFile) // read reports a failure
		options, _ := unit.DeserializeOptions(bytes.NewReader(text))
		for _, o := range options {
			if o.Section == "Unit" {
				o.Value = specifiers.Replace(o.Value)
				all = append(all, o)
			}
		}
	}
	return all
}

// tie joins the groups of two services, if one may run on any node. The first leads, unless only it is free to move.
func (f *found) tie(leader, follower string) {
	leader, follower = cmp.Or(f.Groups[leader], leader), cmp.Or(f.Groups[follower], follower)
	free := func(name string) bool {
		p, _ := ParsePlace(f.Units[name].Place)
		return p.Kind == PlaceAny && p.Copies == 1
	}
	if !free(follower) {
		leader, follower = follower, leader
	}
	if leader == follower || !free(follower) || copiesOf(f.Units[leader]) > 1 {
		return
	}
	for _, member := range append(followers(f.Groups, follower), follower) {
		f.Groups[member] = leader
	}
}

// predecessors returns the services that have to start before a service's group. It leaves out ordering cycles.
func (f found) predecessors(s *api.ServiceState, name string) []string {
	direct := func(name string) (names []string) {
		for _, member := range Group(s, name) {
			names = append(names, f.After[member]...)
		}
		return names
	}
	return slices.DeleteFunc(direct(name), func(other string) bool {
		seen := map[string]bool{}
		for queue := []string{other}; len(queue) > 0; queue = queue[1:] {
			if leader := leaderOf(s, queue[0]); !seen[leader] {
				seen[leader], queue = true, append(queue, direct(leader)...)
			}
		}
		return seen[leaderOf(s, name)]
	})
}

// aboutToStart reports whether a service belongs on some nodes, and none of them has finished trying to start it.
func aboutToStart(s *api.ServiceState, name string, a Around) bool {
	nodes := Wanted(s, name, a)
	return len(nodes) > 0 &&
		!slices.ContainsFunc(nodes, func(n id.Node) bool { _, tried := s.Started[name][n]; return tried })
}

// takeInOrder holds the services that may start now. After a blackout, the nodes still hold their services, so this
// one gives up those that have to wait. The caller has updated this node's entries in state.Started.
func (s *Services) takeInOrder(state *api.ServiceState, own found, take []string, a Around, members *member.View) {
	self, current := s.Cluster.Self(), clone(*state)
	var kept []string
	for name, held := range state.Held {
		for _, n := range held {
			if life, known := state.Lives[n]; !known || life == members.Get(n).Incarnation {
				continue
			}
			if noteStart(&current, name, n, "", false); n == self && !isFlagged(name) {
				kept = append(kept, name)
			}
		}
	}
	state.Lives[self] = members.Get(self).Incarnation
	all := slices.Concat(take, kept)
	due := s.inOrder(&current, own, slices.Clone(all), a, booting(state.Nodes, members), time.Now())
	for _, name := range all {
		if on := slices.Contains(due, name); on != slices.Contains(kept, name) {
			hold(state, name, self, on)
		}
	}
}

// inOrder returns those services of take that need not wait for a predecessor, and updates s.waiting. booting lists
// the nodes that may run services soon.
func (s *Services) inOrder(state *api.ServiceState, own found, take []string, a Around, booting []id.Node,
	now time.Time) []string {
	before, soon := s.waiting, a
	s.waiting, soon.Able = map[string]time.Time{}, booting
	return slices.DeleteFunc(take, func(name string) bool {
		since := cmp.Or(before[name], now)
		awaited := slices.DeleteFunc(own.predecessors(state, name), func(other string) bool {
			if len(Wanted(state, other, a)) == 0 && now.Sub(since) < bootTime {
				return !aboutToStart(state, other, soon)
			}
			return !aboutToStart(state, other, a)
		})
		if len(awaited) == 0 || state.Units[name].Place == PlaceEvery { // systemd starts that at boot
			return false
		}
		if s.waiting[name] = since; now.Sub(since) >= jobTime {
			s.Log.Warn("starting a service out of order", "op", "service", "service", name, "after", awaited)
			return false
		} else if before[name].IsZero() {
			s.Log.Info("service waits for others to start", "op", "service", "service", name, "after", awaited)
		}
		return true
	})
}
