package cfs

import (
	"path/filepath"
	"slices"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
)

// storageOf is the tables of ssi.toml as all nodes get them.
func storageOf(tables []config.Storage) (all []api.Storage) {
	for _, t := range tables {
		s := api.Storage{Dir: filepath.Clean(t.Dir), Kind: t.Kind, Devices: t.Devices, Source: t.Source, Type: t.Type,
			Options: t.Options}
		for _, n := range t.Servers {
			s.Servers = append(s.Servers, id.Node(n))
		}
		all = append(all, s)
	}
	return all
}

// tableIn is the table of a directory; the zero value if there is none.
func tableIn(view registry.View, dir string) api.Storage {
	root, _ := placeIn(view) // enforce says what is wrong with it
	if i := slices.IndexFunc(root.Storage, func(s api.Storage) bool { return s.Dir == dir }); i >= 0 {
		return root.Storage[i]
	}
	return api.Storage{}
}

// rootTable is that of the root; the zero value if there is none.
func rootTable(all []api.Storage) api.Storage {
	if i := slices.IndexFunc(all, func(s api.Storage) bool { return s.Dir == "/" }); i >= 0 {
		return all[i]
	}
	return api.Storage{}
}
