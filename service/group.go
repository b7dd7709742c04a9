package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/dbus"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/whole"
)

// A group is a service that is placed on one node, its leader, and the services without a placement of their own that
// it affects, its followers. Each follower gets an ordinary placement file, and is moved wherever its leader goes.

// followerMark begins the placement file of a follower, and is followed by the name of its leader.
const followerMark = "# Written by ssi; override it with `ssi service place`. This service follows "

// leads reports whether a service can have followers.
func (f found) leads(name string) bool {
	u, placed := f.Units[name]
	return placed && copiesOf(u) == 1 && f.Follows[name] == ""
}

// leaders returns the nearest leader of each follower. A follower that nothing affects any more keeps its leader,
// because the loss of its placement would stop it.
func (g *graph) leaders(installed func(name string) bool) map[string]string {
	f, leaders := g.found, map[string]string{}
	queue := slices.DeleteFunc(slices.Sorted(maps.Keys(f.Units)), func(name string) bool { return !f.leads(name) })
	for ; len(queue) > 0; queue = queue[1:] {
		for _, unit := range f.units(queue[0]) {
			for _, other := range g.affected(unit, ^conflicts) {
				name := stem(other)
				if leaders[name] == "" && f.single(other) && (!f.placed(other) || f.Follows[name] != "") &&
					installed(name) {
					leaders[name], queue = cmp.Or(leaders[queue[0]], queue[0]), append(queue, name)
				}
			}
		}
	}
	for name, leader := range f.Follows {
		leaders[name] = cmp.Or(leaders[name], leader)
	}
	return leaders
}

// loadPlaced returns the graph around the placed services.
func loadPlaced(ctx context.Context, f found) (*graph, error) {
	g, units := newGraph(f), slices.Clone(f.Linked)
	if len(f.Units) == 0 {
		return g, nil
	}
	for name := range f.Units {
		units = append(units, name+".service")
	}
	return g, systemd(ctx, func(ctx context.Context, c *dbus.Conn) error { return g.load(ctx, c, units...) })
}

// writeFollowers brings the placement files of the followers up to date.
func (g *graph) writeFollowers() (leaders map[string]string, changed bool, _ error) {
	leaders = g.leaders(func(name string) bool { return Installed("", name) })
	for name, leader := range leaders {
		u, file := g.found.Units[leader], placeFile("", name)
		text := fmt.Sprintf("%s%s\n[%s]\nPlace=%s\n", followerMark, leader, section, u.Place)
		if u.Data != "" {
			text += "Data=" + u.Data + "\n"
		}
		if old, _ := whole.Read(file, maxFile); string(old) == text {
			continue
		}
		err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), whole.Write(file, 0o644, []byte(text)))
		if changed = true; err != nil {
			return nil, changed, fmt.Errorf("place %s with %s: %w", name, leader, err)
		}
	}
	return leaders, changed, nil
}

// PlaceFollowers updates the placement files of the followers after WritePlace. systemd has to reload.
func PlaceFollowers(ctx context.Context) error {
	f, err := read("", false)
	if err != nil || Stamp() == "" { // with its own root, each machine runs them
		return err
	}
	g, err := loadPlaced(ctx, f)
	if err == nil {
		_, _, err = g.writeFollowers()
	}
	return err
}

// Unplace removes the placement files of a service and its followers, and returns the services that have none now.
// Those that another placed service affects follow that instead, and leader names it if the service is one of them.
// systemd has to reload.
func Unplace(ctx context.Context, name string) (unplaced []string, leader string, _ error) {
	if err := checkRemovable("", name); err != nil {
		return nil, "", err
	}
	f, err := read("", false)
	if err != nil {
		return nil, "", err
	}
	group, followed := append([]string{name}, followers(f.Follows, name)...), f.Follows[name]
	for _, member := range group {
		delete(f.Units, member)
		delete(f.Follows, member)
	}
	var leaders map[string]string
	if Stamp() != "" {
		g, err := loadPlaced(ctx, f)
		if err == nil {
			leaders, _, err = g.writeFollowers()
		}
		if err != nil {
			return nil, "", err
		}
	}
	if followed != "" && leaders[name] == followed {
		return nil, "", errno.New(errno.Invalid, "", 0,
			"%s has no placement of its own; it follows %s", name, followed)
	}
	for _, member := range group {
		if leaders[member] == "" {
			unplaced, err = append(unplaced, member), errors.Join(err, RemovePlace("", member))
		}
	}
	return unplaced, leaders[name], err
}

// leaderIn returns the leader that a placement file names, or "".
func leaderIn(text []byte) string {
	line, _, _ := strings.Cut(string(text), "\n")
	if leader, ok := strings.CutPrefix(line, followerMark); ok {
		return leader
	}
	return ""
}

func followers(leaders map[string]string, leader string) (names []string) {
	for name := range leaders {
		if leaders[name] == leader {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func leaderOf(s *api.ServiceState, name string) string { return cmp.Or(s.Follows[name], name) }

// Group returns a service and those that move with it, the leader first.
func Group(s *api.ServiceState, name string) []string {
	leader := leaderOf(s, name)
	return append([]string{leader}, followers(s.Follows, leader)...)
}

// moveFollowers records a move for each follower whose leader belongs on another node.
func moveFollowers(s *api.ServiceState, a Around) {
	for name, leader := range s.Follows {
		if nodes := Wanted(s, leader, a); len(nodes) == 1 && !slices.Equal(nodes, Wanted(s, name, a)) {
			s.Moved[name] = nodes[0]
		}
	}
}

// groupArriving reports whether a member of a service's group has yet to stop on another node to come to this one.
func groupArriving(s *api.ServiceState, name string, self id.Node, a Around) bool {
	return slices.ContainsFunc(Group(s, name), func(member string) bool {
		held := s.Held[member]
		return member != name && len(held) > 0 && !slices.Contains(held, self) &&
			slices.Contains(Wanted(s, member, a), self)
	})
}

// separated describes the dependencies of placed services that fail because their units are on different nodes.
func (g *graph) separated(s *api.ServiceState, r routes) (wrong []string) {
	r.found = g.found
	for _, unit := range slices.Sorted(maps.Keys(g.units)) {
		for _, other := range g.affected(unit, needsNear) {
			near := r.holders(other)
			if len(near) > 0 && leaderOf(s, stem(unit)) != leaderOf(s, stem(other)) &&
				slices.ContainsFunc(r.holders(unit), func(n id.Node) bool { return !slices.Contains(near, n) }) {
				wrong = append(wrong, fmt.Sprintf("%s needs %s on the same node, but their placements separate them",
					unit, other))
			}
		}
	}
	return wrong
}
