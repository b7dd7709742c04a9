package netboot

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	"ssi/cluster/registry"
	"ssi/internal/config"
	"ssi/netboot/loader"
)

// keyShared is where the init node tells the others what to serve when they
// hold init: Shared.
const keyShared = "/sys/netboot/shared"

// maxFiles is how many boot files there are.
const maxFiles = 32

// Shared is what every node needs in order to boot machines: the settings of the
// node that began it, and the boot files.
type Shared struct {
	Settings config.Netboot `json:"settings"`
	Server   string         `json:"server"`           // HOST:PORT that has the files by HTTP
	Network  netip.Prefix   `json:"network,omitzero"` // whose addresses it gives; none in the modes proxy and off
	Release  string         `json:"release"`
	Files    []File         `json:"files"`
	// Extra has the files that release e6d5524d refuses in Files. After readShared they are in Files.
	Extra []File `json:"extra,omitempty"`
	// Builds is set if the server is a leader that makes its own files, and so ignores offers.
	Builds bool `json:"builds,omitempty"`
}

// encode returns the value of keyShared.
func (s Shared) encode() ([]byte, error) {
	all := s.Files
	s.Files, s.Extra = nil, nil
	for _, f := range all {
		if slices.Contains([]string{previousKernel, previousInitramfs, loader.Shim, loader.GRUB}, f.Name) {
			s.Extra = append(s.Extra, f)
		} else {
			s.Files = append(s.Files, f)
		}
	}
	return json.Marshal(s)
}

// File is one boot file.
type File struct {
	Name string `json:"name"`
	Size int64  `json:"size"`   // bytes
	Sum  string `json:"sha256"` // hexadecimal
}

// Network is that in which the cluster gives machines their addresses; invalid if it does
// not, or has not yet.
func Network(view registry.View) netip.Prefix {
	s, _, err := readShared(view)
	if err != nil || s == nil {
		return netip.Prefix{}
	}
	return s.Network
}

// readShared returns what the registry has, and its revision; nil if nothing yet.
func readShared(view registry.View) (*Shared, uint64, error) {
	e, err := view.Get(keyShared)
	if err != nil {
		return nil, 0, nil //nolint:nilerr // there is none: the key is valid
	}
	s := new(Shared)
	if err := json.Unmarshal(e.Value, s); err != nil {
		return nil, 0, fmt.Errorf("registry key %s is damaged: %w", e.Key, err)
	}
	for _, f := range s.Extra {
		if isBootFile(f.Name) { // a later version may list others
			s.Files = append(s.Files, f)
		}
	}
	if s.Extra = nil; len(s.Files) > maxFiles {
		return nil, 0, fmt.Errorf("registry key %s: %d files; at most %d are allowed", e.Key, len(s.Files), maxFiles)
	}
	return s, e.Mod, nil
}
