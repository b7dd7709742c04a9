package migrate

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"slices"

	"google.golang.org/protobuf/proto"

	"ssi/internal/keeper"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
)

// commitsName is the name under which PID 1 keeps each storedCommit.
const commitsName = "migration-commits"

// storedCommit is the decision to commit a group. Its members commit one at a time, and after a crash the next rexecd
// commits the rest. It is stored as JSON.
type storedCommit struct {
	Members []storedMember // in commit order
	Shares  bool           // see image.Set.Shares
	Shm     string         // see image.ShmFiles.Token

	record *keeper.Record
}

// storedMember has what a route needs for its commit.
type storedMember struct {
	Order  order
	Caller protocol.CallerInfo // see homeRoute
	Dump   []byte              // a part of the image.Process
}

// storeCommit stores the decision to commit a group. It returns nil for a single process that is not a job, and if
// the next rexecd could not finish.
func (g group) storeCommit(eng *Engine, shares bool, shm string) *keeper.Record {
	if len(g) == 1 && !g[0].Job || slices.ContainsFunc(g, func(m *source) bool { return m.record == nil }) {
		return nil
	}
	c := storedCommit{Shares: shares, Shm: shm}
	for _, m := range g {
		s := m.snapshot
		dump, err := proto.Marshal(&image.Process{Threads: s.Threads[:1], Pending: s.Pending, Children: s.Children,
			Files: slices.DeleteFunc(slices.Clone(s.Files), func(f *image.File) bool { return f.Stream == 0 })})
		if !eng.checkStored(err) {
			return nil
		}
		member := storedMember{Order: m.order, Dump: dump}
		if home, is := m.route.(*homeRoute); is {
			member.Caller = home.caller
		}
		c.Members = append(c.Members, member)
	}
	if r := eng.commitShelf.NewRecord(); eng.store(r, c) {
		return r
	}
	return nil
}

// recoverCommits loads the commits that the previous rexecd had begun.
func (eng *Engine) recoverCommits(keep *keeper.Client) (err error) {
	var lost error
	eng.commitShelf, err = keep.Records(commitsName, func(r *keeper.Record, data []byte, _ []*os.File) {
		c := &storedCommit{record: r}
		lost, eng.commits = errors.Join(lost, json.Unmarshal(data, c)), append(eng.commits, c)
	})
	return errors.Join(err, lost)
}

// Leaving reports whether a process belongs to a group whose commit was interrupted. If so, Host must keep its caller
// paused until Outgoing.End.
func (eng *Engine) Leaving(pid int32) bool {
	return slices.ContainsFunc(eng.commits, func(c *storedCommit) bool { return c.has(pid) })
}

func (c *storedCommit) has(pid int32) bool {
	return slices.ContainsFunc(c.Members, func(m storedMember) bool { return int32(m.Order.PID) == pid })
}

// finishCommit commits the members that are still here, or none if the first member fails; see endOriginals.
// finishSource must follow for each of them.
func (eng *Engine) finishCommit(c *storedCommit, sources map[int32]*interrupted) {
	var ends []func()
	aborted := false
	for i, member := range c.Members {
		stored := sources[int32(member.Order.PID)]
		if stored == nil {
			continue
		}
		_ = eng.withParked(stored, func(p *inject.Process, _ bool) { // fails if it has left
			way, err := member.route(eng, p)
			if err == nil {
				if err = errAborted; !aborted {
					err = way.commit(c.has)
				}
				ends = append(ends, func() { way.end(err == nil) })
			}
			if err == nil {
				return
			}
			eng.log.Warn("cannot commit a member of an interrupted group", "op", "migrate", "pid", p.PID, "err", err)
			if aborted = aborted || i == 0; c.Shares && !aborted {
				p.End()
			} else {
				p.Leave()
			}
		})
	}
	if c.Shm != "" {
		image.EndShmMove(eng.ctx, c.Shm, !aborted)
	}
	if eng.ctx.Err() == nil {
		c.record.Drop()
	}
	for _, end := range ends {
		end()
	}
}

func (s *storedMember) route(eng *Engine, p *inject.Process) (route, error) {
	m := &source{order: s.Order, p: p, snapshot: &image.Snapshot{Process: &image.Process{}}}
	way, err := eng.chooseRoute(m)
	if home, is := way.(*homeRoute); is {
		home.caller = s.Caller
	}
	return way, cmp.Or(err, proto.Unmarshal(s.Dump, m.snapshot.Process))
}
