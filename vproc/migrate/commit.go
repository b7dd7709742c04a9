package migrate

import (
	"cmp"
	"errors"
	"slices"

	"ssi/internal/errno"
	"ssi/internal/wire"
	"ssi/vproc/image"
)

// carryShmFiles lets the named files of /dev/shm move with a job. The root of a recall is restored too late for that,
// after the commit.
func (g group) carryShmFiles(set *image.Set) *image.ShmFiles {
	if len(g) == 0 || g[0].tree == nil || g[0].recalled != 0 {
		return nil
	}
	return set.CarryShmFiles()
}

// commit is step 5. It ends the processes here, children first, and resumes their copies. The first success commits
// the whole group. A member that fails after that is killed if it would keep only half of a shared resource.
func (g group) commit(eng *Engine, share bool, shm *image.ShmFiles) (err error) {
	for _, m := range g {
		if err := cmp.Or(m.snapshot.CheckWatches(), m.snapshot.CheckLeases()); err != nil {
			g.discardCopies()
			return g.wrapError(m, errno.New(errno.Stale, "", 0, "%w", err))
		}
	}
	for _, m := range g {
		defer func() {
			if m.p != nil {
				eng.resumeIPC(m.p, nil)
			}
		}()
		if err := m.saveUndo(); err != nil {
			g.discardCopies()
			return g.wrapError(m, err)
		}
	}
	if err := shm.Seal(eng.ctx, g[0].To); err != nil {
		g.discardCopies()
		return err
	}
	g.announceCommit()
	if i := slices.IndexFunc(g, (*source).stoppedLate); i >= 0 { // the copy would run
		g.discardCopies()
		return g.wrapError(g[i], image.ErrStopped)
	}
	left, err := g.endOriginals(eng, share, shm)
	for _, m := range left {
		m.snapshot.LetGo()
	}
	sent := make([]error, len(left))
	for i, m := range left {
		m.files.End(true)
		m.record.Drop()
		m.files, sent[i] = nil, m.route.resumeCopy()
	}
	for i, m := range left {
		if err := m.awaitRun(sent[i]); err != nil { // the copy resumes when its caller connects
			eng.log.Warn("migration committed, but the target has not confirmed that the process runs",
				"op", "migrate", "pid", m.PID, "peer", m.To, "err", err)
		}
		if m.ReportCommit {
			m.reply(replyCommitted, wire.Append(nil, m.PID)...)
		}
		if m.running != nil {
			m.running()
		}
	}
	return err
}

// endOriginals commits each member, and returns those that have left.
func (g group) endOriginals(eng *Engine, share bool, shm *image.ShmFiles) (left group, err error) {
	deepest := func(a, b *source) int { return len(b.lineage) - len(a.lineage) }
	ordered := group(slices.SortedStableFunc(slices.Values(g), deepest))
	decision := ordered.storeCommit(eng, share, shm.Token())
	if decision == nil && shm.Token() != "" {
		g.discardCopies()
		return nil, errors.New("cannot store the commit, which its files of /dev/shm need; see the log")
	}
	for _, m := range g {
		if m.lateSignals = m.snapshot.Later(); decision == nil && (share || g.mustNotResume(m)) {
			m.p.Bind()
		}
	}
	for i, m := range ordered {
		failed := g.wrapError(m, m.route.commit(g.has))
		if err = cmp.Or(err, failed); failed == nil {
			left, m.p = append(left, m), nil
		} else if i == 0 {
			break
		} else if share {
			m.p.End()
		}
	}
	shm.End(eng.ctx, len(left) > 0)
	decision.Drop()
	slices.DeleteFunc(slices.Clone(g), func(m *source) bool { return m.p == nil }).discardCopies()
	return left, err
}

// mustNotResume reports whether a process must die if rexecd crashes during a commit that is not stored. A member of a
// job must. So must a guest that is not parked, or that would take the departure of a child for that child's death.
func (g group) mustNotResume(m *source) bool {
	return m.Job || m.Guest && (m.record == nil ||
		slices.ContainsFunc(m.snapshot.Children, func(c *image.Child) bool { return g.has(c.Pid) }))
}
