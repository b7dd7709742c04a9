package vproc

import (
	"context"
	"errors"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/vproc/image"
	"ssi/vproc/leveller"
	"ssi/vproc/loadlist"
)

// openLeveller sets up load levelling of running processes.
func (s *Space) openLeveller(local *api.Server) {
	s.level = leveller.New(leveller.Config{
		Self: s.cluster.Self(), Peers: targets{reachable{peers{s.cluster}}}, Registry: s.cluster.Registry(),
		Processes: s.procs,
		Load: func(ctx context.Context, n id.Node, timeout time.Duration) api.Load {
			return s.list.Loads(ctx, []id.Node{n}, timeout).Loads[0]
		},
		Listed:     func() bool { return len(s.programs.List().Programs) > 0 },
		Registered: func(pid id.PID) bool { return s.programs.List().Registered(int(pid)) },
		Fixed:      s.rexec.Fixed,
		Move: func(ctx context.Context, pid id.PID, to id.Node) error {
			if err := loadlist.Tied(int(pid)); err != nil { // the process may later open the files that it names
				return err
			}
			if image.SharesMemory(int(pid)) {
				return errors.New("it uses shared memory, which would be slow across nodes")
			}
			return s.rexec.Level(ctx, pid, to)
		},
		Log: s.log,
	})
	s.level.Register(local, s.cluster.Transport())
	s.procs.Levelling = s.level.State
}
