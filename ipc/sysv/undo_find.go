package sysv

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const methodAdjustments = "ssi.ipc.sysv.Undo/Adjustments" // api.Undo, of a PID → its adjustments on this node

// findUndo serves api.MethodFindUndo.
func (s *Service) findUndo(ctx context.Context, of api.Undo) ([]sys.Adjustment, error) {
	// Every node with a deputy watches the process at its home. Without a watch, this needs no cluster.
	if home := id.PID(of.PID).Home(); (home == s.host.Self || !home.Valid()) &&
		unix.Access(fmt.Sprint(api.SysVWatched, of.PID), unix.F_OK) != nil {
		return s.undo.adjustments(ctx, of)
	}
	members, _ := s.host.Members()
	byNode, err := iod.Among(s.host, members, func(n id.Node) ([]sys.Adjustment, error) {
		all, err := request[[]sys.Adjustment](ctx, s, n, methodAdjustments, of)
		if errno.Is(err, errno.NotFound) { // an earlier release
			err = nil
		}
		return all, err
	})
	return slices.Concat(slices.Collect(maps.Values(byNode))...), err
}

// adjustments serves methodAdjustments.
func (u *undo) adjustments(ctx context.Context, of api.Undo) (all []sys.Adjustment, err error) {
	p := u.lookup(of.PID)
	if p == nil {
		return nil, nil
	} else if err := p.take(ctx, false); err != nil {
		return nil, err
	}
	var failed error
	if err = p.adjust(func(do sys.Semop) { all, failed = do.List() }); err != nil {
		return nil, err
	}
	return all, failed
}
