package service

import (
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	godbus "github.com/godbus/dbus/v5"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/whole"
)

// routesFile is what Relay knows of where services run.
const routesFile = flagDir + "/.routes"

// unitPath is where systemd has the objects of units; see org.freedesktop.systemd1(5).
const unitPath = "/org/freedesktop/systemd1/unit/"

// routes is the node of each service that runs elsewhere.
type routes struct {
	Home    id.Node            `json:"home"`    // of units that do not run everywhere; 0: this one
	Service map[string]id.Node `json:"service"` // of services that have a place, without their kind
	found   found              // what the generator found: which units do not run everywhere, and other names of units

	Self    id.Node              `json:"self"`    // 0 if an older version has written the routes
	Held    map[string][]id.Node `json:"held"`    // all nodes of each placed service
	Sharing []id.Node            `json:"sharing"` // the nodes that run services from this node's root
}

// routesOf is the routes as a node has them.
func routesOf(s *api.ServiceState, self id.Node, root api.RootInfo) routes {
	r := routes{Service: map[string]id.Node{}, Self: self, Held: map[string][]id.Node{}}
	if s.Own[self] == nil {
		r.Sharing = slices.DeleteFunc(slices.Clone(s.Nodes), func(n id.Node) bool { return s.Own[n] != nil })
	}
	if !root.Outside && root.Node != self {
		r.Home = root.Node
	}
	for name, u := range s.Units {
		held := s.Held[name]
		if agrees(s, name, self) {
			r.Held[name] = held
		}
		if u.Place == PlaceEvery || len(held) == 0 || slices.Contains(held, self) || !agrees(s, name, self) {
			continue
		}
		if name == api.ServiceOthers {
			r.Home = held[0]
			continue
		}
		r.Service[name] = held[0]
	}
	return r
}

// loadRoutes reads the routes. The units come from the generator itself: a package that was just installed starts its
// service at once.
func loadRoutes() (r routes) {
	if b, err := whole.Read(routesFile, maxFound); err == nil {
		_ = json.Unmarshal(b, &r) // none: all is here
	}
	if f, err := loadFound(); err == nil {
		r.found = f
	}
	return r
}

// NodeOf is the other node where a unit runs; 0 for this one. As for systemctl(1), a service needs no suffix.
func NodeOf(unit string) id.Node {
	if !slices.Contains(kinds(), path.Ext(unit)) {
		unit += ".service"
	}
	return loadRoutes().node(unit)
}

// Routed reports whether this node forwards the requests for a service because of its placement.
func Routed(name string) bool { return loadRoutes().Service[name] != 0 }

// none reports whether all runs here.
func (r routes) none() bool { return r.Home == 0 && len(r.Service) == 0 }

// nodes are those on which anything runs that could run here.
func (r routes) nodes() []id.Node {
	all := append(slices.Collect(maps.Values(r.Service)), r.Home)
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(n id.Node) bool { return n == 0 })
}

// node is where a unit runs; 0: here.
func (r routes) node(unit string) id.Node {
	unit = r.found.unit(unit)
	if n := r.Service[strings.TrimSuffix(unit, path.Ext(unit))]; n != 0 {
		return n
	}
	if r.found.owner(unit) == api.ServiceOthers {
		return r.Home
	}
	return 0
}

// holders returns the nodes that the cluster has chosen for a unit. A per-machine unit has none.
func (r routes) holders(unit string) []id.Node {
	switch {
	case r.found.placed(unit):
		return r.Held[stem(unit)]
	case r.found.single(unit) && !r.found.Own:
		return []id.Node{cmp.Or(r.node(unit), r.Self)}
	}
	return nil
}

// instances returns the nodes that a request for a unit goes to. If local is set, that is one node.
func (r routes) instances(unit string, local bool) []id.Node {
	nodes := r.holders(unit)
	if !r.found.placed(unit) && (perMachine(unit) || isTarget(unit)) {
		nodes = r.Sharing
	}
	if local || len(nodes) == 0 {
		return []id.Node{cmp.Or(r.node(unit), r.Self)}
	}
	return nodes
}

// NodesOf returns the nodes on which a request of this process for a service acts, or none for this node alone.
func NodesOf(unit string) []id.Node {
	r := loadRoutes()
	cgroup, _ := os.ReadFile("/proc/self/cgroup")
	nodes := r.instances(r.found.unit(unit), r.found.meansThisNode(strings.Join(os.Environ(), "\x00"), string(cgroup)))
	if slices.Equal(nodes, []id.Node{r.Self}) {
		return nil
	}
	return nodes
}

// unitOf is the unit that a message to or from systemd is about; "" if it is about none, or about files, which all
// share.
func unitOf(m *godbus.Message) string {
	object, _ := m.Headers[godbus.FieldPath].Value().(godbus.ObjectPath)
	if name, ok := strings.CutPrefix(string(object), unitPath); ok {
		return unescape(name)
	}
	member, _ := m.Headers[godbus.FieldMember].Value().(string)
	at := 0
	switch {
	case member == "JobNew" || member == "JobRemoved":
		at = 2 // after the job's number and object
	case strings.HasSuffix(member, "Files") || !strings.Contains(member, "Unit") || member == "GetUnitFileState":
		return ""
	}
	if at >= len(m.Body) {
		return ""
	}
	name, _ := m.Body[at].(string)
	return name
}

// unescape undoes dbus.PathBusEscape.
func unescape(name string) string {
	var b strings.Builder
	for i := 0; i < len(name); i++ {
		if name[i] == '_' && i+2 < len(name) {
			if c, err := strconv.ParseUint(name[i+1:i+3], 16, 8); err == nil {
				b.WriteByte(byte(c))
				i += 2
				continue
			}
		}
		b.WriteByte(name[i])
	}
	return b.String()
}
