package names

import (
	"encoding/binary"
	"hash/crc32"
	"math/rand/v2"
)

// Nodes answer at different times, so a name that moves between them can be missing from all answers. A negative
// answer therefore carries a version, and a query is repeated until no version has changed since the previous one.

// buckets is the number of versions per node. A name that moves often delays only the names in its bucket.
const buckets = 64

func bucketOf(name string) uint32 { return crc32.ChecksumIEEE([]byte(name)) % buckets }

// Moved makes the queries for a name that are in progress start again. Call it after another node has received the
// name, and before this node removes its own or releases its claim.
func (t *Table) Moved(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.versions[bucketOf(name)] = string(binary.BigEndian.AppendUint64(nil, rand.Uint64()))
}

func (t *Table) version(name string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.versions[bucketOf(name)]
}
