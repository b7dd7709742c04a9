package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"ssi/internal/id"
)

// MaxStorage is how many file systems a cluster can have beside its root.
const MaxStorage = 15

// Storage is a table [[storage]]: a file system of CFS that another node serves when its server dies.
type Storage struct {
	Dir     string `toml:"dir"`     // where it is mounted
	Kind    string `toml:"kind"`    // shared
	Servers []int  `toml:"servers"` // numbers of nodes, in the order in which they take it over
}

func (c Config) checkStorage() (path string, err error) {
	switch {
	case len(c.Storage) > MaxStorage:
		return "storage", fmt.Errorf("%d of them; at most %d are allowed", len(c.Storage), MaxStorage)
	case len(c.Storage) > 0 && c.Root != RootCFS:
		return "storage[0]", errors.New(`it belongs into the ssi.toml that has root = "cfs"`)
	}
	for i, s := range c.Storage {
		if key, err := firstWrong(setting{"dir", s.checkDir(c.Storage[:i])},
			setting{"kind", oneOf("kind", s.Kind, "shared")}, setting{"servers", s.checkServers()}); err != nil {
			return join(fmt.Sprintf("storage[%d]", i), key), err
		}
	}
	return "", nil
}

func (s Storage) checkDir(before []Storage) error {
	dir := filepath.Clean(s.Dir)
	switch {
	case dir == "/":
		return errors.New("the root cannot be taken over: its server runs from that disk")
	case slices.ContainsFunc(before, func(o Storage) bool { return filepath.Clean(o.Dir) == dir }):
		return fmt.Errorf("%s is there twice", dir)
	}
	return checkPath(strings.TrimRight(s.Dir, "/"))
}

func (s Storage) checkServers() error {
	for i, n := range s.Servers {
		if n < 1 || n > int(id.MaxNode) {
			return fmt.Errorf("%d is no number of a node (1 to %d)", n, id.MaxNode)
		} else if slices.Contains(s.Servers[:i], n) {
			return fmt.Errorf("%d is there twice", n)
		}
	}
	if len(s.Servers) < 2 {
		return errors.New("name two or more nodes that reach the disk, as [2, 3]")
	}
	return nil
}
