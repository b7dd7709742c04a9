package migrate

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/adoption"
	"ssi/vproc/checkpoint"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
)

// clientCheckInterval is how often rexecd checks whether the client that waits for a job has exited.
const clientCheckInterval = time.Second

// maxWarnings is the maximum number of warnings about one restart.
const maxWarnings = 20

// restarter restarts one job, which this node adopts.
type restarter struct {
	*checkpointOrder
	*checkpoint.Manifest
	eng     *Engine
	ask     func([]id.PID) error // the node daemon; see checkpointOrder
	images  io.Reader
	streams []*os.File
	target  *target // has only the group, for its terminals and mounts
	members []Incoming
	running checkpoint.Running

	warnings []string
	stopped  []string // the PIDs of the members that were saved while stopped

	ended        <-chan *unix.WaitStatus // see Host.WatchExit
	stopWatching func()
}

// restartJob restarts the client's image, and reports the exit of its main process.
func (eng *Engine) restartJob(o *checkpointOrder, client net.Conn, ask func([]id.PID) error) (err error) {
	r := &restarter{checkpointOrder: o, eng: eng, ask: ask, images: patientConn{client},
		stopWatching: func() {}, target: &target{engine: eng, group: &targetGroup{commons: &image.Commons{}}}}
	if r.streams, err = receiveFiles(client, 3); err != nil {
		return err
	}
	defer func() { r.stopWatching() }()
	if err := r.restart(); err != nil {
		return err
	}
	if len(r.stopped) > 0 {
		r.warnings = append(r.warnings, fmt.Sprintf("processes that were saved while stopped are stopped again; "+
			"run `kill -CONT %s` to continue them", strings.Join(r.stopped, " ")))
	}
	conn := protocol.TimeoutConn{Conn: client}
	for _, text := range r.warnings {
		_, _ = conn.Write(protocol.Frame(checkpoint.FrameWarning, []byte(text)...))
	}
	_, _ = conn.Write(protocol.Frame(checkpoint.FrameRunning, wire.Append(nil, r.running)...)) // it may have gone
	check := time.NewTicker(clientCheckInterval)
	defer check.Stop()
	for !hungUp(client) {
		select {
		case status := <-r.ended:
			frame := protocol.Frame(checkpoint.FrameLeft)
			if status != nil {
				frame = protocol.Frame(checkpoint.FrameExited, wire.Append(nil, *status)...)
			}
			_, _ = conn.Write(frame)
			return nil
		case <-check.C:
		case <-eng.ctx.Done():
			return nil
		}
	}
	return nil
}

func hungUp(client net.Conn) (is bool) {
	return sys.Control(client.(*net.UnixConn), func(fd int) error {
		is = sys.Events(fd, 0)&unix.POLLHUP != 0
		return nil
	}) != nil || is
}

// restart returns when all members run, or none.
func (r *restarter) restart() error {
	defer func() {
		keeper.CloseAll(r.streams)
		r.target.group.commons.Close()
		r.target.group.ownPts.close()
	}()
	first, err := r.open()
	if err != nil {
		return err
	}
	defer r.eng.addPending(r.Main, func() {})()
	done, err := r.expect()
	if err != nil {
		return err
	}
	defer done()
	if err := r.ask(r.IDs); err != nil {
		return err
	}
	return r.restoreFrom(first)
}

// open reads the manifest and the head of the first process.
func (r *restarter) open() (first *image.Reader, err error) {
	file := bufio.NewReader(r.images)
	if r.images = file; r.Trusted && !checkpoint.IsSealed(file) {
		if first, err = image.ReadHead(r.images); err != nil {
			return nil, err
		}
		p, pid := first.Process, int32(first.Process.PID())
		if p.InJob() || len(p.Children) > 0 || !protocol.IsClusterPID(pid) {
			return nil, errors.New("the image is not that of a process in the process space")
		}
		p.Job = []*image.Child{{Pid: pid, Parent: 1}}
		detach(p.Job, 0, 0)
		r.Manifest = checkpoint.Describe(pid, p)
		r.Node = id.PID(pid).Home()
		return first, nil
	}
	if r.images, err = checkpoint.Unseal(r.images, r.Key); err != nil {
		return nil, err
	} else if r.Manifest, err = checkpoint.ReadManifest(r.images); err != nil {
		return nil, err
	}
	return r.readHead()
}

func (r *restarter) readHead() (*image.Reader, error) {
	in, err := image.ReadHead(r.images)
	if err != nil || r.Rights == nil {
		return in, err
	}
	if err := r.Rights.Restrict(in.Process); err != nil {
		return nil, errno.New(errno.Permission, "", 0, "process %d: %w", in.Process.PID(), err)
	}
	return in, nil
}

// expect is Host.Expect, but waits for the IDs of a job that has just been killed.
func (r *restarter) expect() (done func(), err error) {
	patience, cancel := context.WithTimeout(r.eng.ctx, adoption.ClaimPatience)
	defer cancel()
	err = context.Canceled
	for range retry.Until(patience, 10*time.Millisecond, 200*time.Millisecond) {
		if done, err = r.eng.c.Host.Expect(r.IDs); !errno.Is(err, errno.Exists) {
			break
		}
	}
	return done, err
}

// restoreFrom restores a member and those after it. Each stays frozen, on its own thread, until the last is complete.
func (r *restarter) restoreFrom(in *image.Reader) error {
	dump := in.Process
	cmd, err := r.admit(dump)
	if err != nil {
		return err
	}
	defer cmd.Close()
	r.members = append(r.members, cmd)
	if len(r.members) == 1 {
		end, err := r.createTasks(cmd, dump)
		defer end()
		if err != nil {
			cmd.Discard()
			return err
		}
	}
	if err := cmd.Create(dump, func(p *inject.Process) error {
		err := r.restore(cmd, p, in)
		if err != nil {
			err = fmt.Errorf("process %d: %w", p.PID, err)
		} else {
			err = r.restoreRest()
		}
		if err != nil {
			cmd.Abandon(p, dump.Members)
			return err
		}
		if dump.StaysHidden() {
			image.SetDumpable(p)
		}
		_ = p.Release() // fails only if the process was killed
		return nil
	}); err != nil {
		cmd.Discard()
		return err
	}
	cmd.Serve(func() {})
	return nil
}

func (r *restarter) admit(dump *image.Process) (Incoming, error) {
	pid := int32(dump.PID())
	i := slices.IndexFunc(dump.Job, func(c *image.Child) bool { return c.Pid == pid })
	if i < 0 {
		return nil, fmt.Errorf("%w: process %d is not in its job", image.ErrDamaged, pid)
	}
	req := memberRequest(dump, dump.Job[i])
	// A new group or session has no ID yet. It is the placeholder that decides where the process is.
	if place := &req.Spec.Place; place.Group < 0 || place.Session < 0 {
		place.Group, place.Session = pid, pid
	}
	_, _ = rand.Read(req.Session.Token[:]) // never fails
	cmd, f := r.eng.c.Host.Admit(r.eng.c.Node, req)
	if f != nil {
		return nil, f.Err
	} else if cmd == nil {
		return nil, errors.New("the session token is in use")
	}
	return cmd, nil
}

// createTasks creates the terminals and the placeholders of the job. end must be called, even after an error.
func (r *restarter) createTasks(cmd Incoming, first *image.Process) (end func(), err error) {
	var ids []int32
	for _, pid := range r.IDs {
		ids = append(ids, int32(pid))
	}
	freed, err := cmd.FreeIDs(ids)
	if err != nil {
		return func() {}, err
	}
	terminals, err := r.target.createPtys(first.Ptys)
	if err != nil {
		return freed, err
	}
	endJob, err := cmd.CreateJob(first.Job, terminals)
	return func() { endJob(); freed() }, err
}

func (r *restarter) restore(cmd Incoming, p *inject.Process, in *image.Reader) error {
	host, err := r.eng.host()
	if err != nil {
		return err
	} else if err := p.Give(r.streams); err != nil {
		return err
	}
	cmd.AdoptChildren(in.Process.Children)
	restorer, err := host.PrepareMember(r.eng.ctx, p.PID, in, &image.SavedJob{Commons: r.target.group.commons,
		Mounts: r.target.Mounts, Elsewhere: r.Node != r.eng.c.Node, CheckAccess: !r.Trusted})
	if err != nil {
		return err
	}
	defer restorer.Close()
	restorer.Warn = r.warn
	if err := restorer.Restore(p); err != nil {
		return err
	}
	if stopAgain(in.Process); in.Process.Stopped {
		r.stopped = append(r.stopped, strconv.Itoa(p.PID))
	}
	return nil
}

func (r *restarter) warn(text string) {
	switch {
	case slices.Contains(r.warnings, text):
	case len(r.warnings) < maxWarnings:
		r.warnings = append(r.warnings, text)
	case len(r.warnings) == maxWarnings:
		r.warnings = append(r.warnings, "further warnings are omitted")
	}
}

// restoreRest restores the remaining members, and then publishes all.
func (r *restarter) restoreRest() error {
	if len(r.members) < r.Processes {
		in, err := r.readHead()
		if err != nil {
			return err
		}
		return r.restoreFrom(in)
	}
	for _, cmd := range r.members {
		select {
		case <-cmd.Failed():
			return cmd.Err()
		default:
		}
	}
	r.target.group.commons.Close() // a pipe must not have more writers than the job has
	r.ended, r.stopWatching = r.eng.c.Host.WatchExit(r.Main)
	main, exists := proc.RelativesOf(r.Main)
	if !exists || main.State == 'Z' {
		return fmt.Errorf("process %d was killed", r.Main)
	}
	r.running = checkpoint.Running{PID: r.Main, Group: main.Group}
	for _, cmd := range r.members {
		cmd.Publish()
	}
	_ = r.ask(r.IDs) // the home nodes learn of the job a little later anyway
	return nil
}
