package vproc

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/links"
	"ssi/cluster/member"
	"ssi/internal/netconf"
	"ssi/vproc/loadlist"
	"ssi/vproc/place"
	"ssi/vproc/procfs"
)

// procSource provides the cluster state that the clusterwide /proc shows.
type procSource struct {
	peers
	locations *place.Table
	programs  *loadlist.Watcher
	cfs       func() []byte
	sysv      func(kind string) []byte

	mu   sync.Mutex
	view *member.View // the view from which now was built
	now  *procfs.Cluster

	linksMu sync.Mutex
	links   links.Log
}

// Watch returns the cluster state, and a channel that is closed when the membership changes.
func (p *procSource) Watch() (*procfs.Cluster, <-chan struct{}) {
	view, changed := p.cluster.Members().Get()
	p.mu.Lock()
	defer p.mu.Unlock()
	var hidden []int32
	for _, pid := range p.locations.OwnStandIns() {
		hidden = append(hidden, int32(pid))
	}
	if p.view == view && slices.Equal(p.now.GetHidden(), hidden) { // the common case
		return p.now, changed
	}
	p.view = view
	now := &procfs.Cluster{Self: uint32(p.cluster.Self()), Hidden: hidden}
	for _, name := range clusterFiles() {
		now.Files = append(now.Files, &procfs.File{Name: name})
	}
	for _, n := range runningNodes(view) {
		now.Up = append(now.Up, uint32(n))
	}
	if !proto.Equal(now, p.now) { // most transitions change nothing here
		p.now = now
	}
	return p.now, changed
}

// Serves reports whether this node is unfenced, and returns a channel that is closed when that changes.
func (p *procSource) Serves() (ok bool, changed <-chan struct{}) {
	s, changed := p.cluster.Serving().Get()
	return s.OK, changed
}

// clusterFiles returns the file names in /proc/cluster.
func clusterFiles() []string { return []string{"self", "nodes", "events", "loadlevellist", "cfs"} }

// File generates a file of /proc/cluster. Tables look like /proc/swaps: a header line and columns separated by spaces.
// Only the last column may contain spaces.
func (p *procSource) File(name string) []byte {
	view := p.cluster.Members().Load()
	switch name {
	case "self":
		return fmt.Appendf(nil, "%d\n", p.cluster.Self())
	case "nodes":
		return nodesFile(view)
	case "events":
		p.linksMu.Lock()
		defer p.linksMu.Unlock()
		p.links.Look(p.cluster.Registry().Stale())
		return eventsFile(view, p.links.All)
	case "loadlevellist":
		return programsFile(p.programs.List())
	case "cfs":
		return p.cfs()
	}
	if kind, ok := strings.CutPrefix(name, procfs.SysV); ok {
		return p.sysv(kind)
	}
	return nil
}

// programsFile returns this node's load levelling list verbatim, then the programs in the common list, then any
// problems as comments.
func programsFile(l *loadlist.List) []byte {
	b := regularFile(loadlist.OwnPath, loadlist.MaxSize)
	if len(b) > 0 && b[len(b)-1] != '\n' && len(l.Common)+len(l.Problems) > 0 {
		b = append(b, '\n')
	}
	for _, name := range l.Common {
		b = fmt.Appendln(b, name)
	}
	for _, problem := range l.Problems {
		b = fmt.Appendln(b, "#", problem)
	}
	return b
}

// regularFile returns up to limit bytes of a regular file, or nil if there is no such file.
func regularFile(path string, limit int64) []byte {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // a pipe would block
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }()
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
		return nil
	}
	b, err := io.ReadAll(io.LimitReader(f, limit))
	if err != nil {
		return nil
	}
	return b
}

// maxEvents is how many transitions and how many changes of links /proc/cluster/events has.
const maxEvents = 100

// nodesFile lists the current and former nodes.
func nodesFile(v *member.View) []byte {
	return columns("NODE\tSTATE\tINIT\tNAME\tADDRESS\tSINCE\tCAUSE", func(row func(cells ...any)) {
		for _, n := range v.Nodes {
			init := "-"
			if n.Node == v.Init {
				init = "init"
			}
			row(n.Node, n.State, init, orDash(n.Info.Name), orDash(n.Info.Addr), stamp(n.SinceWall), orDash(n.Cause))
		}
	})
}

// eventsFile lists the latest membership transitions and link changes.
func eventsFile(v *member.View, links []links.NodeEvent) []byte {
	return columns("EPOCH\tTIME\tNODE\tFROM\tTO\tCAUSE", func(row func(cells ...any)) {
		links := links[max(0, len(links)-maxEvents):]
		for _, t := range v.History[max(0, len(v.History)-maxEvents):] {
			for len(links) > 0 && links[0].Wall < t.Wall {
				linkRow(row, links[0])
				links = links[1:]
			}
			if t.Init {
				row(t.Epoch, stamp(t.Wall), t.Node, "-", "init", orDash(t.Cause))
			} else {
				row(t.Epoch, stamp(t.Wall), t.Node, t.From, t.To, orDash(t.Cause))
			}
		}
		for _, l := range links {
			linkRow(row, l)
		}
	})
}

// linkRow formats a link event, with the time of its node's clock.
func linkRow(row func(cells ...any), l links.NodeEvent) {
	from, to, what := "up", "down", "link "+l.Link
	if l.State == netconf.StateUp {
		from, to = to, from
	}
	if l.Master != "" {
		what += " of " + l.Master
	}
	if to != l.State {
		what += ": " + l.State
	}
	row("-", stamp(l.Wall), l.Node, from, to, what)
}

// stamp formats Unix time in nanoseconds as RFC 3339, in UTC.
func stamp(wall int64) string { return time.Unix(0, wall).UTC().Format(time.RFC3339) }

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

func columns(head string, fill func(row func(cells ...any))) []byte {
	var b bytes.Buffer
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(w, head)
	fill(func(cells ...any) {
		for i, c := range cells {
			if i > 0 {
				_, _ = fmt.Fprint(w, "\t")
			}
			_, _ = fmt.Fprint(w, c)
		}
		_, _ = fmt.Fprintln(w)
	})
	_ = w.Flush() // writing to memory cannot fail
	return b.Bytes()
}
