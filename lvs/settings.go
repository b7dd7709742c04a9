package lvs

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/config"
	"ssi/internal/id"
)

const (
	keys        = "/sys/cvip/"
	claimKey    = keys + "director"
	settingsKey = keys + "settings/" // and the number of a node
)

// settings is the table [cvip] that counts. Without one, from is 0.
type settings struct {
	config.CVIP
	from id.Node
	vips []netip.Addr
}

// settingsOf finds it. The error is about the table of self.
func settingsOf(v registry.View, members *member.View, self id.Node) (s settings, err error) {
	var first []byte
	for _, n := range members.Nodes {
		e, missing := v.Get(settingsKey + n.Node.String())
		switch {
		case missing != nil:
		case s.from == 0:
			var c config.CVIP
			if json.Unmarshal(e.Value, &c) != nil || len(c.Address) == 0 {
				continue
			}
			if _, wrong := c.Check(); wrong != nil { // of a later version
				err = fmt.Errorf("cannot parse [cvip] of node %d: %w", n.Node, wrong)
				continue
			}
			s, first = settings{CVIP: c, from: n.Node}, e.Value
		case n.Node == self && !bytes.Equal(e.Value, first):
			err = fmt.Errorf("[cvip] on this node differs from node %d, whose settings apply", s.from)
		}
	}
	for _, text := range s.Address {
		s.vips = append(s.vips, netip.MustParseAddr(text))
	}
	return s, err
}

// Configured reports whether a node has told of a table [cvip].
func (d *Director) Configured() bool {
	entries, _, _ := d.Cluster.Registry().Stale().List(settingsKey, 1, "") // the prefix is valid
	return len(entries) > 0
}

// Addresses returns the configured virtual addresses.
func (d *Director) Addresses() []netip.Addr {
	s, _ := settingsOf(d.Cluster.Registry().Stale(), d.Cluster.Members().Load(), 0) // decide reports the error
	return s.vips
}

// permits reports whether a node may direct.
func (s settings) permits(n member.Node) bool {
	named := func(who string) bool {
		return who == n.Node.String() || strings.EqualFold(who, n.Info.Name) || slices.Contains(n.Info.Classes, who)
	}
	return s.from != 0 && n.State == member.Up && !n.Info.Witness &&
		(len(s.Directors) == 0 || slices.ContainsFunc(s.Directors, named))
}

// publish makes the registry have this node's table, or none.
func (d *Director) publish(ctx context.Context) error {
	reg, key := d.Cluster.Registry(), settingsKey+d.Cluster.Self().String()
	e, missing := reg.Stale().Get(key)
	op := registry.DeleteOp(key)
	if len(d.Settings.Address) > 0 {
		value, err := json.Marshal(d.Settings)
		if err != nil || missing == nil && bytes.Equal(e.Value, value) {
			return err
		}
		op = registry.PutOp(key, value, 0)
	} else if missing != nil {
		return nil //nolint:nilerr // as it should be
	}
	if _, err := reg.Txn(ctx, true, nil, op); err != nil {
		return fmt.Errorf("publish [cvip]: %w", err)
	}
	return nil
}

// claim says who directs.
type claim struct {
	Node        id.Node        `json:"node"` // 0: the last one has resigned
	Incarnation id.Incarnation `json:"incarnation"`
	Epoch       id.Epoch       `json:"epoch"`     // of the membership when it began
	Addresses   []netip.Addr   `json:"addresses"` // that no other machine had
	Direct      bool           `json:"direct"`    // servers get packets for these

	revision uint64
}

// claimOf reads it. One that cannot be read is nobody's.
func claimOf(v registry.View) (c claim) {
	if e, err := v.Get(claimKey); err == nil {
		if json.Unmarshal(e.Value, &c) != nil {
			c = claim{}
		}
		c.revision = e.Mod
	}
	return c
}

// stands reports whether its node may still be directing.
func (c claim) stands(members *member.View) bool {
	n := members.Get(c.Node)
	return c.Node != 0 && (members.Epoch < c.Epoch || n.State.Alive() && n.Incarnation == c.Incarnation)
}

// Who is the node that directs, if any, and its virtual addresses.
func (d *Director) Who() (id.Node, []netip.Addr) {
	if c := claimOf(d.Cluster.Registry().Stale()); c.stands(d.Cluster.Members().Load()) {
		return c.Node, c.Addresses
	}
	return 0, nil
}

// swap writes a claim in place of the one of its revision, and returns it with the new one.
func (d *Director) swap(ctx context.Context, c claim) (claim, error) {
	value, err := json.Marshal(c)
	if err != nil {
		return c, err
	}
	res, err := d.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(claimKey, c.revision)},
		registry.PutOp(claimKey, value, 0))
	if err != nil {
		return c, fmt.Errorf("record the director: %w", err)
	}
	c.revision = res.Revision
	return c, nil
}
