package migrate

import (
	"errors"
	"fmt"
	"slices"

	"ssi/internal/id"
	"ssi/vproc/image"
)

// A recall is the migration of a job whose first process, the root, is a remote command that returns to its home node.
// The root replaces its surrogate as usual (guestRoute). That node adopts the root's descendants (jobRoute), creates
// them below the surrogate, and gives them the caller's files in place of the command's pipes. The processes then form
// an ordinary job with the caller's relatives.

// recalledRoot returns the process that makes some orders a recall, or 0.
func (eng *Engine) recalledRoot(orders group) int32 {
	if m := orders[0]; len(orders) == 1 && m.PID.Home() == m.To && eng.c.Host.HasCaller(int32(m.PID)) {
		return int32(m.PID)
	}
	return 0
}

// recallTree is jobTree for a recall.
func (eng *Engine) recallTree(root int32) ([]*image.Child, error) {
	all, err := clusterProcesses()
	if err != nil {
		return nil, err
	}
	home := id.PID(root).Home()
	// The orphans of the session stay, because no process can join it on the target.
	members := closeJob(all, []int32{root}, func(int32) bool { return true })
	members = slices.DeleteFunc(members, func(pid int32) bool { // they mirror children that are there already
		return all[pid].Parent == root && id.PID(pid).Home() == home && eng.isSubstitute(pid)
	})
	return treeOf(all, members, func(c *image.Child, members []int32) error {
		switch {
		case c.Pid == root:
			return nil
		case id.PID(c.Pid).Home() == home:
			return fmt.Errorf("its descendant %d began on node %d; migrate that first", c.Pid, home)
		}
		return eng.checkMember(c, members)
	})
}

// recallStreams returns the pipes and terminal of the command that a member descends from.
func (m *jobRoute) recallStreams() (*image.Streams, error) {
	c := m.engine.c.Host.Outgoing(m.recalled)
	if c == nil {
		return nil, fmt.Errorf("its ancestor %d has lost its caller", m.recalled)
	}
	return c.Streams(), nil
}

// checkRecall fails if a dumped group is a recall that cannot be completed.
func (g group) checkRecall() error {
	if len(g) == 0 {
		return nil
	}
	root := g[len(g)-1] // see sort
	switch {
	case root.recalled == 0:
		return nil
	case !root.goesHome():
		return errors.New("the command exited during the migration")
	case root.snapshot.Threads[0].Exited:
		return fmt.Errorf("the main thread of process %d has exited, and it has a caller on another node", root.PID)
	case root.snapshot.Stopped:
		return fmt.Errorf("process %d is stopped; continue it first", root.PID)
	}
	for _, m := range g {
		if len(m.snapshot.Ptys) > 0 {
			return errors.New("it has its own pseudoterminals, and a caller on another node")
		} else if m.snapshot.SharesTable() {
			return errors.New("its processes share a descriptor table, and it has a caller on another node")
		} else if m.snapshot.TakesSegments() {
			return errors.New("it has a System V segment of this node attached, and a caller on another node")
		} else if readsStream(m.snapshot.Process) && !readsStream(root.snapshot.Process) {
			// Only the root returns unread input to the caller.
			return fmt.Errorf("process %d has the input that its ancestor %d has closed", m.PID, root.PID)
		}
	}
	return nil
}

// readsStream reports whether a process has the input pipe of a command.
func readsStream(p *image.Process) bool {
	return slices.ContainsFunc(p.Files,
		func(f *image.File) bool { return f.Kind == image.KindStream && f.Stream == 1 })
}

// restoreRecalled is step 4 for a descendant of the root.
func (t *target) restoreRecalled(in *image.Reader) error {
	t.dump = in.Process
	t.cmd.ShareStreams(t.dump.Job[0].Pid)
	return t.restoreGuest(t.dump, in)
}

// awaitInput waits until the caller of a recall has put back the input that the job has not read. It is called after
// the commit, when all members have joined the group.
func (t *target) awaitInput(dump *image.Process) {
	if !t.request.Recalled || !readsStream(dump) {
		return
	}
	t.engine.c.Lock.Lock()
	root := t.group.members[len(t.group.members)-1]
	t.engine.c.Lock.Unlock()
	select {
	case <-root.decided:
	case <-root.finished:
	case <-t.engine.ctx.Done():
	}
}
