package install

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"ssi/internal/config"
)

// Storage is where the root of a cluster is, if not on the disk from which this machine starts.
type Storage struct {
	Root  string         // of ssi.toml; "": it is on that disk
	Table config.Storage // with config.RootCFS
}

// storageForms are the values of the flag --storage.
const storageForms = "shared:DEVICE, mirror:DEVICE,DEVICE, nfs:SERVER:/PATH or ceph:MONITOR:/PATH"

// ParseStorage reads the flag --storage; servers is nil if nobody has named them.
func ParseStorage(text string, servers []int) (Storage, error) {
	kind, devices, _ := strings.Cut(text, ":")
	if kind == config.StorageShared || kind == config.StorageMirror {
		if servers == nil {
			servers = []int{1, 2}
		}
		table := config.Storage{Dir: "/", Kind: kind, Servers: servers, Devices: strings.Split(devices, ",")}
		if key, err := table.Check(); err != nil {
			return Storage{}, fmt.Errorf("--storage %s: %s: %w", text, key, err)
		}
		return Storage{Root: config.RootCFS, Table: table}, nil
	}
	if kind == "iscsi" {
		return Storage{}, fmt.Errorf("--storage %s: install with --cfs, and add a [[storage]] table with a target "+
			"to %s; see takeover.md", text, configFile)
	} else if _, external := config.RootServers(text); !external && text != "" {
		return Storage{}, fmt.Errorf("--storage %s: must be %s", text, storageForms)
	}
	if servers != nil {
		return Storage{}, errors.New("--servers requires --storage shared:… or mirror:…")
	}
	return Storage{Root: text}, nil
}

// toml is its table, if it has one.
func (s Storage) toml() string {
	if s.Root != config.RootCFS {
		return ""
	}
	var servers, devices []string
	for _, n := range s.Table.Servers {
		servers = append(servers, strconv.Itoa(n))
	}
	for _, d := range s.Table.Devices {
		devices = append(devices, strconv.Quote(d))
	}
	return fmt.Sprintf("\n[[storage]]\ndir = \"/\"\nkind = %q\nservers = [%s]\ndevices = [%s]\n", s.Table.Kind,
		strings.Join(servers, ", "), strings.Join(devices, ", "))
}

// note says what the next start does.
func (s Storage) note() string {
	if s.Root != config.RootCFS {
		return ""
	}
	note := fmt.Sprintf("at its first start with ssi, node %d formats %s if that is blank, and copies its root there",
		s.Table.Servers[0], s.Table.Devices[0])
	if s.Table.Kind == config.StorageMirror {
		note += "; it needs the package drbd-utils"
	}
	return note
}

// check fails if a configuration that is there lacks its table.
func (s Storage) check(c config.Config) error {
	if s.Root != config.RootCFS ||
		slices.ContainsFunc(c.Storage, func(t config.Storage) bool { return reflect.DeepEqual(t, s.Table) }) {
		return nil
	}
	advice := "append these lines"
	if slices.ContainsFunc(c.Storage, config.Storage.IsRoot) {
		advice = "replace its table for / with these lines"
	}
	return fmt.Errorf("nothing was changed: --storage: %s exists and is kept: %s:%s",
		configFile, advice, indent(s.toml()))
}
