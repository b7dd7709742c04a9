// Package sockmark defines the SO_MARK of the placeholder sockets of package steer. Other daemons find them by
// sock_diag(7), and so do the successors of a crashed rexecd.
//
// The package has no goroutines and no state. The marks must never change, because placeholders outlive an upgrade.
package sockmark

import "ssi/internal/id"

// Elsewhere marks the placeholder of a connection or listener that has migrated to another node.
const Elsewhere = 0x7373 << 16

// Guest returns the mark of a placeholder whose socket is on this node, among the guests of an owner.
func Guest(owner id.Node) uint32 { return Elsewhere | uint32(owner) }

// OwnerOf is the reverse of Guest. It returns 0 for any other mark.
func OwnerOf(mark uint32) id.Node {
	if mark&^0xffff != Elsewhere {
		return 0
	}
	return id.Node(mark)
}
