package migrate

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/socket"
)

// exitTimeout is how long a member that cannot be frozen may take to turn out to have exited.
const exitTimeout = 200 * time.Millisecond

// job is one attempt to migrate a job: a group that includes all its descendants, and that the target adopts. Its
// members come and go until all are frozen, so rexecd finds them itself.
type job struct {
	eng    *Engine
	ctx    context.Context // closes the streams
	orders group           // the members that the node daemon has named
	all    group           // the sources of this attempt, including those that have exited

	recalled int32 // the root, if this is a recall
}

// migrateJob migrates a job or leaves it running here, and returns its members.
func (eng *Engine) migrateJob(ctx context.Context, orders group) (members group, err error) {
	busy, cancel := context.WithTimeout(eng.ctx, busyTimeout)
	defer cancel()
	for range retry.Until(busy, 2*time.Millisecond, 200*time.Millisecond) {
		j := &job{eng: eng, ctx: ctx, orders: orders, recalled: eng.recalledRoot(orders)}
		err = sys.OnThread(func() (err error) { members, err = j.attempt(); return err })
		for _, m := range j.all {
			err = cmp.Or(err, m.awaitPages())
		}
		if j.all.closeStreams(); !errors.Is(err, socket.ErrBusy) && !errors.Is(err, image.ErrStopped) {
			break
		}
	}
	return members, err
}

// attempt is group.attempt for a job.
func (j *job) attempt() (frozen group, err error) {
	defer func() { err = j.all.abort(err) }()
	var tree []*image.Child
	for {
		if tree, err = j.tree(); err != nil {
			return nil, err
		}
		added, err := j.add(tree)
		if err != nil {
			return nil, err
		} else if len(added) == 0 {
			break
		} else if err := j.freeze(added); err != nil {
			return nil, err
		}
	}
	frozen = slices.DeleteFunc(slices.Clone(j.all), func(m *source) bool { return m.p == nil })
	for _, m := range frozen {
		if !slices.ContainsFunc(tree, func(c *image.Child) bool { return c.Pid == int32(m.PID) }) {
			return nil, fmt.Errorf("process %d has lost its parent; %w", m.PID, socket.ErrBusy)
		}
	}
	if len(frozen) == 0 {
		return nil, errno.New(errno.NotFound, "", 0, "the job has exited")
	}
	for _, m := range frozen {
		m.tree = tree
	}
	frozen.sort()
	return frozen, frozen.migrateFrozen(j.eng)
}

func (j *job) tree() ([]*image.Child, error) {
	if j.recalled != 0 {
		return j.eng.recallTree(j.recalled)
	}
	return j.eng.jobTree(j.roots())
}

// roots returns the known members that are alive.
func (j *job) roots() (pids []int32) {
	for _, m := range slices.Concat(j.orders, j.all) {
		if !m.exited() {
			pids = append(pids, int32(m.PID))
		}
	}
	return pids
}

// add is step 1 for the live processes in tree that are new. It returns them.
func (j *job) add(tree []*image.Child) (added group, err error) {
	for _, c := range tree {
		if c.Status != nil || j.all.has(c.Pid) {
			continue
		}
		if len(j.all) == 4*api.MaxJobSize {
			return nil, fmt.Errorf("its processes come and go too quickly; %w", socket.ErrBusy)
		}
		m := j.newSource(c)
		j.all = append(j.all, m)
		if err := m.connect(j.ctx, j.eng); err != nil {
			return nil, refusedJob(m.To, err)
		}
		m.begin(j.eng)
		if err := cmp.Or(m.readAhead(j.eng, m.PID), m.prepare(j.eng)); err != nil && !exitsSoon(j.eng.ctx, m.PID) {
			return nil, fmt.Errorf("process %d: %w", m.PID, err)
		}
		added = append(added, m)
	}
	added.quiet(j.eng)
	return added, nil
}

// refusedJob explains why a direct stream for a job could not be opened.
func refusedJob(target id.Node, err error) error {
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		err = errors.New("it or this node runs an earlier release, which cannot migrate jobs; see `ssi upgrade`")
	case errors.Is(err, io.EOF): // it has closed the stream instead of admitting it
		err = errors.New("it takes no jobs now, because it is drained or a daemon is restarting; see `ssi status`")
	}
	return errno.New(errno.Unavailable, "", target, "%v", err)
}

// newSource returns the source for a member. One that has no order gets that of its parent.
func (j *job) newSource(c *image.Child) *source {
	like := j.orders[0]
	for _, m := range slices.Concat(j.all, j.orders) {
		if int32(m.PID) == c.Pid || int32(m.PID) == c.Parent && int32(like.PID) != c.Pid {
			like = m
		}
	}
	m := &source{order: like.order, daemon: like.daemon, recalled: j.recalled}
	m.Job = c.Pid != j.recalled
	m.PID, m.Guest, m.Context = id.PID(c.Pid), id.PID(c.Pid).Home() != j.eng.c.Node, 0
	m.Inode, _ = inodeOf(m.PID) // fails only if the process has exited
	m.Token = j.orders[0].Token
	_, _ = rand.Read(m.Token[requestTokenSize:]) // never fails
	return m
}

// freeze is step 2. Parents come first, because one that is in vfork(2) stops only after its child has continued.
func (j *job) freeze(added group) error {
	for _, m := range added {
		if m.files == nil { // it has exited
			continue
		}
		if err := m.seize(j.eng); err != nil && !exitsSoon(j.eng.ctx, m.PID) {
			return fmt.Errorf("process %d: %w", m.PID, err)
		}
	}
	return nil
}

// exitsSoon reports whether a process has exited within exitTimeout. An exiting process loses its memory and
// namespaces, and so fails the checks, before it is a zombie.
func exitsSoon(ctx context.Context, pid id.PID) bool {
	return poll.Until(ctx, exitTimeout, func() bool {
		_, exists := proc.RelativesOf(int32(pid))
		_, exited := proc.Zombie(int32(pid))
		return !exists || exited
	})
}

func (m *source) exited() bool {
	return protocol.CallerState(protocol.Session{Caller: int32(m.PID), Inode: m.Inode}) == protocol.CallerGone
}
