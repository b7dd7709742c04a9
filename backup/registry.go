package backup

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
)

// maxRegistry is above the size of a full one in JSON.
const maxRegistry = 3 * registry.MaxTotal

// key is a line of registry.json.
type key struct {
	Key    string `json:"key"`
	Value  []byte `json:"value"`
	Leased bool   `json:"leased,omitempty"`
}

func encodeRegistry(view registry.View) ([]byte, error) {
	var b bytes.Buffer
	lines := json.NewEncoder(&b)
	lines.SetEscapeHTML(false)
	entries, _, err := view.List("", 0, "")
	for _, e := range entries {
		if err == nil && !cluster.SecretKey(e.Key) {
			err = lines.Encode(key{e.Key, e.Value, e.Lease != 0})
		}
	}
	return b.Bytes(), err
}

// decisions are the keys of ssi that hold what operators have said. All others tell of machines, processes and disks
// that are gone, or follow from ssi.toml.
func decisions() []string {
	return []string{"/sys/number", "/sys/netboot/table", "/sys/netboot/machine", "/sys/lvs/ports",
		"/sys/sockets/rules", "/sys/loadlevel", api.KeyServices, api.KeyWeb, api.KeyShmScope}
}

// lasts reports whether a key belongs into a cluster that is restored.
func (k key) lasts() bool {
	under := func(prefix string) bool { return registry.Under(prefix, k.Key) }
	return !k.Leased && (!under(registry.System) || slices.ContainsFunc(decisions(), under))
}

// decodeRegistry makes the registry of a new cluster. Its revisions go on from those of the snapshot.
func decodeRegistry(r io.Reader, revision uint64) (*registry.Store, error) {
	store := registry.NewStoreAfter(revision)
	for lines := json.NewDecoder(r); ; {
		var k key
		if err := lines.Decode(&k); errors.Is(err, io.EOF) {
			return store, nil
		} else if err != nil {
			return nil, err
		}
		if !k.lasts() {
			continue
		}
		if err := k.put(store); err != nil {
			return nil, fmt.Errorf("key %.100q: %w", k.Key, err)
		}
	}
}

func (k key) put(store *registry.Store) (err error) {
	if k.Key == api.KeyServices { // no node runs one, and the unit files tell their places
		var s api.ServiceState
		if err = json.Unmarshal(k.Value, &s); err == nil {
			k.Value, err = json.Marshal(api.ServiceState{Moved: s.Moved})
		}
		if err != nil {
			return err
		}
	}
	command, err := registry.EncodeTxn(true, nil, registry.PutOp(k.Key, k.Value, 0))
	if err == nil {
		_, err = registry.DecodeResult(store.Apply(0, command))
	}
	return err
}
