package service

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/dbus"
)

// maxGraphUnits limits a graph.
const maxGraphUnits = 4096

// An effect is a set of ways in which one unit affects another.
type effect uint8

const (
	starts    effect = 1 << iota // starting it starts the other
	requires                     // and fails if that fails
	stops                        // stopping it stops the other
	restarts                     // restarting it restarts the other, if that runs
	reloads                      // likewise for reloading
	conflicts                    // starting it stops the other
	needsNear                    // systemd acts on their states, so the other must be on the same node
	keptNear                     // the inverse of needsNear
)

// A dependency is a setting of systemd.unit(5), by the names of its two D-Bus properties.
type dependency struct {
	name, inverse     string
	forward, backward effect
}

func dependencies() []dependency {
	return []dependency{
		{"Wants", "WantedBy", starts, 0},
		{"Requires", "RequiredBy", starts | requires, stops | restarts},
		{"Requisite", "RequisiteOf", needsNear, stops | restarts},
		{"BindsTo", "BoundBy", starts | requires | needsNear, stops | restarts},
		{"PartOf", "ConsistsOf", 0, stops | restarts},
		{"Upholds", "UpheldBy", starts | needsNear, keptNear},
		{"Conflicts", "ConflictedBy", conflicts, conflicts},
		{"PropagatesReloadTo", "ReloadPropagatedFrom", reloads, 0},
		{"PropagatesStopTo", "StopPropagatedFrom", stops, 0},
		{"OnFailure", "OnFailureOf", needsNear, keptNear},
		{"OnSuccess", "OnSuccessOf", needsNear, keptNear},
		{"Triggers", "TriggeredBy", needsNear, keptNear},
		{"JoinsNamespaceOf", "", needsNear, keptNear},
	}
}

// mayLink reports whether a unit file may have a dependency on a unit other than a target that it pulls in.
func mayLink(text []byte) bool {
	all := dependencies()
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(line, "=")
		switch key = strings.TrimSpace(key); key {
		case "":
		case "Wants", "WantedBy", "Requires", "RequiredBy", "Conflicts", "Unit", "Service", "Sockets":
			if slices.ContainsFunc(strings.Fields(value), func(u string) bool { return !isTarget(u) }) {
				return true
			}
		default:
			if slices.ContainsFunc(all, func(d dependency) bool { return d.name == key || d.inverse == key }) {
				return true
			}
		}
	}
	return false
}

func isTarget(unit string) bool { return path.Ext(unit) == ".target" }

// stem returns the name of a unit without its kind.
func stem(unit string) string { return strings.TrimSuffix(unit, path.Ext(unit)) }

// A graph has the dependencies between units, as systemd has resolved them. It leaves out the units that boot and
// shut down a machine, through which every unit depends on every other.
type graph struct {
	found found
	units map[string]*graphUnit // nil for a unit that is left out
	edges map[string]map[string]effect
}

type graphUnit struct {
	after, before      []string
	canReload, oneshot bool
}

func newGraph(f found) *graph {
	return &graph{found: f, units: map[string]*graphUnit{}, edges: map[string]map[string]effect{}}
}

// lacks reports whether a unit has yet to be loaded.
func (g *graph) lacks(unit string) bool {
	if _, seen := g.units[unit]; seen || strings.HasPrefix(unit, "ssi-watch-") || strings.Contains(unit, "@.") {
		return false
	}
	return isTarget(unit) || g.found.placed(unit) || g.found.single(unit) || perMachine(unit)
}

// load adds the given units and all that are connected to them.
func (g *graph) load(ctx context.Context, c *dbus.Conn, units ...string) error {
	for queue := slices.Clone(units); len(queue) > 0; queue = queue[1:] {
		unit := queue[0]
		if !g.lacks(unit) {
			continue
		}
		if len(g.units) >= maxGraphUnits {
			return fmt.Errorf("more than %d units have dependencies", maxGraphUnits)
		}
		properties, err := c.GetAllPropertiesContext(ctx, unit)
		if err != nil {
			return fmt.Errorf("read the dependencies of %s: %w", unit, err)
		}
		queue = append(queue, g.add(unit, properties)...)
	}
	return nil
}

// add adds a unit with its D-Bus properties, and returns its neighbours.
func (g *graph) add(unit string, properties map[string]any) (neighbours []string) {
	list := func(key string) []string { v, _ := properties[key].([]string); return v }
	system := isTarget(unit) && (properties["DefaultDependencies"] == false || properties["AllowIsolate"] == true ||
		slices.Contains(list("Documentation"), "man:systemd.special(7)"))
	template, _, _ := strings.Cut(unit, "@")
	connection := slices.Contains(list("TriggeredBy"), template+".socket") // of a socket with Accept=yes
	if g.units[unit] = nil; system || connection || properties["LoadState"] != "loaded" {
		return nil
	}
	g.units[unit] = &graphUnit{after: list("After"), before: list("Before"),
		canReload: properties["CanReload"] == true,
		oneshot:   properties["Type"] == "oneshot" && properties["RemainAfterExit"] != true}
	for _, d := range dependencies() {
		for _, other := range list(d.name) {
			g.link(unit, other, d.forward)
			g.link(other, unit, d.backward)
		}
		for _, other := range list(d.inverse) {
			g.link(other, unit, d.forward)
			g.link(unit, other, d.backward)
		}
	}
	return slices.Collect(maps.Keys(g.edges[unit]))
}

func (g *graph) link(from, to string, e effect) {
	if g.edges[from] == nil {
		g.edges[from] = map[string]effect{}
	}
	g.edges[from][to] |= e
}

// affected returns the units on which a unit has any of the given effects, sorted.
func (g *graph) affected(unit string, e effect) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(g.edges[unit])), func(other string) bool {
		return g.units[unit] == nil || g.units[other] == nil || g.edges[unit][other]&e == 0
	})
}

// reach returns the given units and those to which an effect spreads from them.
func (g *graph) reach(units []string, e effect) []string {
	all := slices.Clone(units)
	for i := 0; i < len(all); i++ {
		for _, other := range g.affected(all[i], e) {
			if !slices.Contains(all, other) {
				all = append(all, other)
			}
		}
	}
	return all
}

// startsAfter reports whether unit a is ordered after b.
func (g *graph) startsAfter(a, b string) bool {
	x, y := g.units[a], g.units[b]
	return x != nil && y != nil && (slices.Contains(x.after, b) || slices.Contains(y.before, a))
}

// startOrder sorts units as systemd would start them. It breaks a cycle anywhere.
func (g *graph) startOrder(units []string) (sorted []string) {
	seen := map[string]bool{}
	var visit func(unit string)
	visit = func(unit string) {
		if seen[unit] {
			return
		}
		seen[unit] = true
		for _, other := range units {
			if g.startsAfter(unit, other) {
				visit(other)
			}
		}
		sorted = append(sorted, unit)
	}
	for _, unit := range units {
		visit(unit)
	}
	return sorted
}
