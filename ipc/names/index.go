package names

import (
	"crypto/sha256"
	"maps"
	"slices"

	"ssi/internal/id"
)

// maxNames is the maximum number of names of one node in an index.
const maxNames = 1 << 15

// key stands for a name in an index. Users cannot construct two names with the same key.
type key [16]byte

func keyOf(name string) key {
	sum := sha256.Sum256([]byte(name))
	return key(sum[:])
}

func encodeKeys(names ...string) (b []byte) {
	for _, name := range names {
		k := keyOf(name)
		b = append(b, k[:]...)
	}
	return b
}

func decodeKeys(b []byte) (keys []key) {
	for ; len(b) >= len(key{}); b = b[len(key{}):] {
		keys = append(keys, key(b))
	}
	return keys
}

// stamp orders the messages of one node, which may arrive in any order. It grows across restarts of iod.
type stamp uint64

// index has a superset of the names that each member has or claims.
type index map[id.Node]*indexedNode

type indexedNode struct {
	names    map[key]stamp
	fetched  bool  // the node has answered a request for its listing
	complete bool  // that listing had all its names
	listed   stamp // of that listing
	dropped  stamp // of the latest name for which there was no room
}

func newIndex(members []id.Node) index {
	x := index{}
	for _, n := range members {
		x[n] = &indexedNode{names: map[key]stamp{}}
	}
	return x
}

// unlisted reports whether the node may have names that the index lacks.
func (n *indexedNode) unlisted() bool { return !n.complete || n.dropped >= n.listed }

func (n *indexedNode) add(keys []key, at stamp) {
	for _, k := range keys {
		if before, known := n.names[k]; known || len(n.names) < maxNames {
			n.names[k] = max(before, at)
		} else {
			n.dropped = max(n.dropped, at)
		}
	}
}

// remove drops the names that the node has not added again since at.
func (n *indexedNode) remove(keys []key, at stamp) {
	for _, k := range keys {
		if n.names[k] < at {
			delete(n.names, k)
		}
	}
}

// replace takes a node's listing. An empty one stands for a node that cannot list its names.
func (n *indexedNode) replace(l *Listing) {
	n.fetched, n.complete, n.listed = true, l.GetComplete(), stamp(l.GetStamp())
	maps.DeleteFunc(n.names, func(_ key, at stamp) bool { return at < n.listed })
	n.add(decodeKeys(l.GetKeys()), n.listed)
}

// missing returns the members whose listings are still needed. The index is not usable before there are none.
func (x index) missing() (nodes []id.Node) {
	for n, known := range x {
		if !known.fetched {
			nodes = append(nodes, n)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// candidates returns the nodes that may have or claim a name, other than the one that asks.
func (x index) candidates(k key, asker id.Node) (nodes []uint32) {
	for n, known := range x {
		if _, has := known.names[k]; n != asker && (has || known.unlisted()) {
			nodes = append(nodes, uint32(n))
		}
	}
	return nodes
}
