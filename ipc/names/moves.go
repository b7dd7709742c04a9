package names

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"strings"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// Nodes answer at different times, so a name that moves between them can be missing from all answers. A negative
// answer therefore carries a version, and a lookup is repeated until each version was known before it began.

// buckets is the number of versions per node. A name that moves often delays only the names in its bucket.
const buckets = 64

func bucketOf(name string) uint32 { return crc32.ChecksumIEEE([]byte(name)) % buckets }

// versionSize is the length of a version.
const versionSize = 8

// maxListRounds limits the repetitions in List.
const maxListRounds = 8

func newVersion() string { return string(binary.BigEndian.AppendUint64(nil, rand.Uint64())) }

// Moved makes the lookups of a name that are in progress start again. Call it after another node has received the
// name, and before this node removes its own or releases its claim.
func (t *Table) Moved(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.versions[bucketOf(name)] = newVersion()
}

// Receive must be called before this node creates a name that another node has claimed. release follows the creation.
func (t *Table) Receive(ctx context.Context, name string) (release func(), err error) {
	release = t.hold(name)
	err = t.inOneView(ctx, func(v iod.View) error {
		members, indexed, err := t.candidates(ctx, v, name, true)
		if err == nil && !indexed { // the queries tell the others not to rely on an index
			_, err = t.query(ctx, v, members, &Query{Name: []byte(name)})
		}
		return err
	})
	if err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// Gave is Moved for a node that has claimed a name and had node home create it. An earlier release does not call
// Receive, so Gave then makes the index list that node again.
func (t *Table) Gave(ctx context.Context, name string, home id.Node) error {
	defer t.Moved(name)
	if t.record == nil || home == t.self {
		return nil
	}
	return t.inOneView(ctx, func(v iod.View) error {
		var answer Answer
		err := t.call(ctx, home, t.method, &Query{Name: []byte(name), Indexed: true}, &answer)
		if err == nil && !answer.GetIndexed() {
			_, err = t.askIndex(ctx, v, &Request{Relist: uint32(home)})
		}
		if errors.Is(err, iod.ErrGone) || errno.Is(err, errno.NotFound) {
			return nil
		}
		return err
	})
}

func (t *Table) version(name string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.versions[bucketOf(name)]
}

// knownVersions returns the last versions of a name's bucket on other nodes. The map does not change.
func (t *Table) knownVersions(name string) map[id.Node]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.seen[bucketOf(name)]
}

// noteVersions records the versions in negative answers, and reports whether all are those in known.
func (t *Table) noteVersions(name string, known map[id.Node]string, answers map[id.Node]*Answer) (same bool) {
	changed := map[id.Node]string{}
	for n, a := range answers {
		if value := a.GetValue(); len(value) > 0 && string(value[1:]) != known[n] {
			changed[n] = string(value[1:])
		}
	}
	if len(changed) == 0 {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := map[id.Node]string{}
	maps.Copy(now, t.seen[bucketOf(name)])
	maps.Copy(now, changed)
	t.seen[bucketOf(name)] = now
	return false
}

// Versions returns the versions of all buckets, for the List of another node. Call it after reading the names.
func (t *Table) Versions() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	return []byte(strings.Join(t.versions[:], ""))
}

// List repeats a round that reads the names of all nodes, until each bucket has had one without a move. The union of
// the rounds then has every name that has existed throughout, unless one has moved in each of maxListRounds. round
// returns the Versions of the other nodes, which are empty for an earlier release.
func (t *Table) List(round func() (map[id.Node][]byte, error)) error {
	doubtful := ^uint64(0) // a bit for each bucket
	for range maxListRounds {
		own := t.Versions()
		t.mu.Lock()
		known := t.listed
		t.mu.Unlock()
		now, err := round()
		if err != nil {
			return err
		}
		moved := changedBuckets(own, t.Versions())
		for n, versions := range now {
			moved |= changedBuckets(known[n], versions)
		}
		t.mu.Lock()
		t.listed = now
		t.mu.Unlock()
		if doubtful &= moved; doubtful == 0 {
			break
		}
	}
	return nil
}

// changedBuckets compares two results of Versions.
func changedBuckets(before, now []byte) (bits uint64) {
	for b := range min(len(now)/versionSize, buckets) {
		from, to := b*versionSize, (b+1)*versionSize
		if len(before) < to || !bytes.Equal(before[from:to], now[from:to]) {
			bits |= 1 << b
		}
	}
	return bits
}
