package catalog

import (
	"path/filepath"
	"slices"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
)

// Tables converts the [[storage]] tables of ssi.toml to their form in the registry.
func Tables(tables []config.Storage) (all []api.Storage) {
	for _, t := range tables {
		s := api.Storage{Dir: filepath.Clean(t.Dir), Kind: t.Kind, Devices: t.Devices, Source: t.Source, Type: t.Type,
			Options: t.Options, Target: t.Target, Portals: t.Portals, LUN: t.LUN, Initiators: t.Initiators}
		for _, n := range t.Servers {
			s.Servers = append(s.Servers, id.Node(n))
		}
		all = append(all, s)
	}
	return all
}

// ReadTable returns the published table for a directory, or the zero value if there is none.
func ReadTable(view registry.View, dir string) api.Storage {
	root, _ := ReadRoot(view) // the enforcer reports errors
	if i := slices.IndexFunc(root.Storage, func(s api.Storage) bool { return s.Dir == dir }); i >= 0 {
		return root.Storage[i]
	}
	return api.Storage{}
}

// RootTable returns the table for /, or the zero value if there is none.
func RootTable(all []api.Storage) api.Storage {
	if i := slices.IndexFunc(all, func(s api.Storage) bool { return s.Dir == "/" }); i >= 0 {
		return all[i]
	}
	return api.Storage{}
}
