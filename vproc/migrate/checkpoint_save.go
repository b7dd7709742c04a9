package migrate

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/checkpoint"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/postcopy"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/socket"
)

// storeTimeout is how long rexecd waits for a client that reads, writes or syncs an image.
const storeTimeout = 10 * time.Minute

// saver is one attempt to save a job. It must run on a dedicated thread, for ptrace(2).
type saver struct {
	*checkpointOrder
	eng    *Engine
	client net.Conn
	frozen map[int32]*inject.Process
}

// checkSavable fails if the requester may not save the process.
func (o *order) checkSavable() error {
	status, err := proc.File(taskOf(o.PID), "status")
	switch {
	case err != nil:
		return errno.New(errno.NotFound, "", 0, "no such process")
	case !o.byOwnerOrRoot(status):
		return errno.New(errno.Permission, "", 0, "only its owner and root may save it")
	case int32(o.PID) == o.By.PID:
		return errors.New("it is the command that saves the job; start that from outside the job")
	}
	return o.checkProcessSpace()
}

func (eng *Engine) saveJob(o *checkpointOrder, client net.Conn) (err error) {
	eng.awaitPending(int32(o.Save.PID))
	defer eng.addPending(int32(o.Save.PID), func() {})()
	busy, cancel := context.WithTimeout(eng.ctx, busyTimeout)
	defer cancel()
	err = context.Canceled
	for range retry.Until(busy, 2*time.Millisecond, 200*time.Millisecond) {
		s := &saver{checkpointOrder: o, eng: eng, client: client, frozen: map[int32]*inject.Process{}}
		if err = sys.OnThread(s.attempt); !errors.Is(err, socket.ErrBusy) {
			break
		}
	}
	if err == nil {
		_, _ = protocol.TimeoutConn{Conn: client}.Write(protocol.Frame(checkpoint.FrameDone)) // it may have gone
	}
	return err
}

func (s *saver) attempt() error {
	defer func() {
		for _, p := range s.frozen {
			_ = p.Release() // fails only if the process was killed
		}
	}()
	tree, err := s.freeze()
	if err != nil {
		return err
	}
	var members []*inject.Process
	for _, c := range tree {
		if c.Status == nil {
			members = append(members, s.frozen[c.Pid])
		}
	}
	if err := s.save(tree, members); err != nil || !s.Kill {
		return err
	}
	for _, p := range members { // a crash must not leave a part of the job
		p.Bind()
	}
	for _, p := range slices.Backward(members) {
		p.End()
		delete(s.frozen, int32(p.PID))
	}
	return nil
}

// freeze stops the members until there are no new ones, and returns the job.
func (s *saver) freeze() ([]*image.Child, error) {
	for tried := 0; tried < 4*api.MaxJobSize; {
		tree, err := s.findTree()
		if err != nil {
			return nil, err
		}
		before := tried
		for _, c := range tree {
			if c.Status != nil || s.frozen[c.Pid] != nil {
				continue
			}
			tried++
			pid := id.PID(c.Pid)
			if err := s.seize(c.Pid); err != nil && (pid == s.Save.PID || !exitsSoon(s.eng.ctx, pid)) {
				return nil, s.wrapError(c.Pid, err)
			}
		}
		if tried == before {
			return tree, nil
		}
	}
	return nil, fmt.Errorf("its processes come and go too quickly; %w", socket.ErrBusy)
}

// findTree returns the process with its descendants, and the orphans in the sessions that these have created.
func (s *saver) findTree() ([]*image.Child, error) {
	all, err := clusterProcesses()
	if err != nil {
		return nil, err
	}
	pid := int32(s.Save.PID)
	main, exists := all[pid]
	if _, exited := proc.Zombie(pid); !exists || exited {
		return nil, errno.New(errno.NotFound, "", 0, "it has exited")
	}
	unrelated := func(orphan int32) bool {
		r := all[orphan]
		return s.eng.isSubstitute(orphan) || r.Session == main.Session && r.Session != pid && r.Group != pid
	}
	tree, err := treeOf(all, closeJob(all, []int32{pid}, unrelated), func(c *image.Child, _ []int32) error {
		if s.eng.isSubstitute(c.Pid) {
			return fmt.Errorf("its process %d runs on another node; migrate that to node %d first", c.Pid,
				s.eng.c.Node)
		}
		return nil
	})
	detach(tree, main.Group, main.Session)
	return tree, err
}

// detach marks a group and a session for replacement, unless their leaders are in the job. Other processes, such as
// the user's shell, may still be in them at a restart. See standin.Member.
func detach(tree []*image.Child, group, session int32) {
	const newSession, newGroup = -1 << 20, -1<<20 - 1
	isMember := func(pid int32) bool {
		return slices.ContainsFunc(tree, func(c *image.Child) bool { return c.Pid == pid })
	}
	for _, c := range tree {
		if c.Group == session && !isMember(session) {
			c.Group = newSession
		} else if c.Group == group && !isMember(group) {
			c.Group = newGroup
		}
		if c.Session == session && !isMember(session) {
			c.Session = newSession
		}
	}
}

// check is checkSavable for a member.
func (s *saver) check(pid int32) error {
	o := *s.Save
	o.PID = id.PID(pid)
	return o.checkSavable()
}

func (s *saver) seize(pid int32) error {
	unfit := image.Unfit(int(pid), s.Save.Filters)
	if image.NeedsJob(unfit) {
		unfit = nil
	}
	if err := cmp.Or(s.check(pid), unfit); err != nil {
		return err
	}
	postcopy.Await(s.eng.ctx, int(pid))
	p, err := image.Seize(s.eng.ctx, int(pid), nil)
	if err == nil {
		s.frozen[pid] = p
	}
	return err
}

func (s *saver) wrapError(pid int32, err error) error {
	if pid == int32(s.Save.PID) {
		return err
	}
	return fmt.Errorf("process %d: %w", pid, err)
}

// save describes all members before it sends anything, so that the attempt can be repeated.
func (s *saver) save(tree []*image.Child, members []*inject.Process) error {
	set := image.NewSet([]byte("checkpoint"), s.eng.c.Node, members)
	var snapshots []*image.Snapshot
	defer func() {
		for _, snapshot := range snapshots {
			snapshot.Close()
		}
	}()
	for _, p := range members {
		snapshot, err := s.take(p, image.Leaving{Set: set, Job: tree})
		if err == nil {
			snapshots = append(snapshots, snapshot)
			err = cmp.Or(image.CheckNoUndo(p), snapshot.CheckDestination(s.Replaces), snapshot.PrepareRestart())
		}
		if err == nil && !s.Save.By.Root() {
			err = snapshot.CheckAccess() // or the owner could not restart it
		}
		if err != nil {
			return s.wrapError(int32(p.PID), err)
		}
	}
	if err := s.send(snapshots); err != nil {
		return err
	}
	k, _, err := (&protocol.FrameReader{R: patientConn{s.client}}).Next()
	if err == nil && k != checkpoint.FrameStored {
		err = resume.ErrFrame
	}
	return err
}

func (s *saver) take(p *inject.Process, l image.Leaving) (*image.Snapshot, error) {
	if err := s.check(int32(p.PID)); err != nil { // it may have changed before it was frozen
		return nil, err
	}
	survey, err := s.eng.survey(id.PID(p.PID))
	if err != nil {
		return nil, err
	}
	defer survey.Close()
	return image.Take(p, survey, s.Save.Filters, l)
}

func (s *saver) send(snapshots []*image.Snapshot) error {
	var all []*image.Process
	for _, snapshot := range snapshots {
		all = append(all, snapshot.Process)
	}
	manifest := checkpoint.Describe(int32(s.Save.PID), all...)
	manifest.Node = s.eng.c.Node
	conn := patientConn{s.client}
	frames := bufio.NewWriterSize(checkpoint.DataWriter{To: conn}, protocol.MaxData)
	sealed, err := checkpoint.Seal(frames, s.Key)
	if err != nil {
		return err
	} else if err := manifest.Write(sealed); err != nil {
		return err
	}
	for _, snapshot := range snapshots {
		if err := snapshot.Save(sealed); err != nil {
			return s.wrapError(int32(snapshot.PID()), err)
		}
	}
	if err := frames.Flush(); err != nil {
		return err
	}
	_, err = conn.Write(protocol.Frame(checkpoint.FrameComplete))
	return err
}

// patientConn is the connection to a client, whose file system may stall for as long as storeTimeout.
type patientConn struct{ net.Conn }

func (c patientConn) Read(b []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(storeTimeout))
	return c.Conn.Read(b)
}

func (c patientConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(storeTimeout))
	return c.Conn.Write(b)
}
