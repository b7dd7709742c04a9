package api

import (
	"fmt"

	"ssi/internal/id"
)

// KeyMirrors is what the keys of the registry begin with that have a Mirror as JSON. Its Minor follows.
const KeyMirrors = "/sys/mirrors/"

// SerialMirror is the Serial of a SharedDisk that is on a Mirror.
const SerialMirror = "mirror"

// Mirrored reports whether it is.
func (d SharedDisk) Mirrored() bool { return d.Serial == SerialMirror }

// Mirror is what the cluster knows of the two disks of a StorageMirror.
type Mirror struct {
	Dir   string       `json:"dir"`
	Minor int          `json:"minor"`          // of its device of DRBD
	Size  int64        `json:"size,omitempty"` // of that, in bytes
	Legs  [2]MirrorLeg `json:"legs"`

	Primary  id.Node `json:"primary"`            // which alone may write
	Tenure   uint32  `json:"tenure,omitempty"`   // of the SharedDisk for which it has become that
	Outdated id.Node `json:"outdated,omitempty"` // whose leg may lack what was acknowledged
	Resync   int     `json:"resync,omitempty"`   // while that catches up: how much it has, 1 to 99 percent
	// Generation is one of DRBD that each leg has had, but for the outdated one. 0: there are no data yet.
	Generation uint64 `json:"generation,string,omitempty"`
}

// MirrorLeg is the disk of one node.
type MirrorLeg struct {
	Node   id.Node `json:"node"`
	Device string  `json:"device"`
	ID     uint64  `json:"id,string,omitempty"` // in its metadata; 0: it has none yet
	Failed bool    `json:"failed,omitempty"`    // its node cannot use it, and its status says why
}

// Of is the leg of a node and the other one; nil if it has none.
func (m *Mirror) Of(n id.Node) (own, other *MirrorLeg) {
	for i := range m.Legs {
		if m.Legs[i].Node == n {
			return &m.Legs[i], &m.Legs[1-i]
		}
	}
	return nil, nil
}

// Good reports whether a node has a leg that can be served.
func (m *Mirror) Good(n id.Node) bool {
	own, _ := m.Of(n)
	return own != nil && !own.Failed && m.Outdated != n
}

// Health says in a few words how the legs are.
func (m *Mirror) Health() string {
	for _, l := range m.Legs {
		if l.Failed {
			return fmt.Sprintf("the disk of node %d cannot be used", l.Node)
		}
	}
	switch {
	case m.Outdated == 0:
		return "in sync"
	case m.Resync > 0:
		return fmt.Sprintf("resync of node %d at %d%%", m.Outdated, m.Resync)
	}
	return fmt.Sprintf("node %d is outdated", m.Outdated)
}
