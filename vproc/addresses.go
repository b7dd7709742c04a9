package vproc

import (
	"context"
	"slices"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/jobs"
)

// Services are the placed services of this node, whose addresses a job may use.
type Services interface {
	Follow(ctx context.Context, m api.MigrateFrom, migrate func() (left bool)) error
	HasMutedAddress() bool
}

// migrateFrom serves api.MethodMigrateFrom.
func (s *Space) migrateFrom(ctx context.Context, m api.MigrateFrom) (done api.Migrated, err error) {
	if len(m.Addresses) == 0 {
		done.With, err = s.rexec.MigrateTogether(ctx, api.Peer{}, m.MigrateProcess, nil)
		return done, err
	}
	left := false
	failed := s.services.Follow(ctx, m, func() bool {
		done.With, err = s.rexec.MigrateTogether(ctx, api.Peer{}, m.MigrateProcess, m.Addresses)
		left = !m.DryRun && (err == nil || errno.Is(err, errno.Unknown) && !usesAddresses(m))
		return left
	})
	switch {
	case failed == nil:
	case left:
		done.Stranded, err = failed.Error(), nil
	case err == nil:
		err = failed
	}
	return done, err
}

// usesAddresses reports whether a process of a migration still has sockets on its addresses.
func usesAddresses(m api.MigrateFrom) bool {
	return slices.ContainsFunc(append([]id.PID{m.PID}, m.With...), func(pid id.PID) bool {
		p, _ := jobs.Read(int32(pid), m.Addresses) // it has none if it has exited
		return len(p.Addresses) > 0
	})
}
