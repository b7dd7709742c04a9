package cfs

import (
	"sync"

	"ssi/cfs/mirror"
	"ssi/internal/api"
)

// storageState is what the movers and the legs of a node share. Nobody holds two of its locks.
type storageState struct {
	writing sync.Mutex // so that they do not spoil each other's writes to the registry
	legs    [maxMirrors]struct {
		sync.Mutex
		leg *mirror.Leg
	}
	wrong map[string]api.PartInfo // by who says so; guarded by Root.mu
}
