package cluster

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/internal/id"
)

// peerFile is what is remembered of the others for the next start.
type peerFile struct {
	Addrs  map[id.Node]string   `json:"addrs"`
	Others map[id.Node][]string `json:"others,omitempty"` // more addresses of those that have several
}

func (f peerFile) equal(o peerFile) bool {
	return maps.Equal(f.Addrs, o.Addrs) && maps.EqualFunc(f.Others, o.Others, slices.Equal)
}

// readPeers reads the addresses known last; a file that is missing or damaged
// only costs the time to be found by the others.
func (c *Cluster) readPeers() peerFile {
	var f peerFile
	if err := readJSON(filepath.Join(c.cfg.Dir, filePeers), &f); err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.log.Warn("the addresses of the other nodes are lost", "err", err)
	}
	delete(f.Addrs, c.self)
	return f
}

// contacts are the nodes to ask while nothing else is known.
func (c *Cluster) contacts() []id.Node { return slices.Sorted(maps.Keys(c.addrs.Addrs)) }

// savePause is the time between two writes of the addresses.
const savePause = time.Second

// savePeers remembers the addresses of each view until ctx ends. It is not done
// in the loop, which must not wait for a disk that it can do without, and not for each
// of the changes while many nodes start.
func (c *Cluster) savePeers(ctx context.Context, saved peerFile) {
	follow(ctx, c.log, "save addresses", c.members, func(view *member.View) error {
		addrs := addrsOf(view, c.self)
		if len(view.Nodes) == 0 || saved.equal(addrs) {
			return nil
		}
		if err := writeJSON(filepath.Join(c.cfg.Dir, filePeers), 0o644, addrs); err != nil { // with the next view
			c.log.Warn("the addresses of the other nodes were not saved", "err", err)
		} else {
			saved = addrs
		}
		pause(ctx, savePause)
		return nil
	})
}

// addrsOf is the addresses of the nodes of a view but one.
func addrsOf(v *member.View, but id.Node) peerFile {
	f := peerFile{Addrs: map[id.Node]string{}, Others: map[id.Node][]string{}}
	for _, n := range v.Nodes {
		if n.Node == but {
			continue
		}
		f.Addrs[n.Node] = n.Info.Addr
		if len(n.Info.Others) > 0 {
			f.Others[n.Node] = n.Info.Others
		}
	}
	return f
}

const unknownMember = "it is not known yet whether it is a member"

// setPeers tells the transport what the membership says. Where it says nothing the
// addresses known at the start count: a node that catches up sees a membership of
// the past, and must still reach who leads now.
func (c *Cluster) setPeers(v *member.View) {
	peers := map[id.Node]ics.Peer{}
	for n, addr := range c.addrs.Addrs {
		peers[n] = ics.Peer{Addr: addr, Others: c.addrs.Others[n], Cause: unknownMember}
	}
	for _, n := range v.Nodes {
		peers[n.Node] = ics.Peer{Addr: n.Info.Addr, Others: n.Info.Others, Member: n.State.Alive(),
			Gone: !n.State.Alive() && n.State != member.NeverUp, Incarnation: n.Incarnation, Cause: n.Cause}
	}
	for n, addrs := range c.elsewhere {
		if p, ok := peers[n]; ok {
			p.Others = slices.Concat(p.Others, addrs)
			peers[n] = p
		}
	}
	if c.foundNode != 0 { // perhaps not remembered: it joined just before this node lost what it knew
		p, known := peers[c.foundNode]
		if !known {
			p.Cause = unknownMember
		}
		p.Addr, p.Others = c.foundAddr, nil
		peers[c.foundNode] = p
	}
	c.transport.SetView(v.Epoch, peers)
}
