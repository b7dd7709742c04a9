package vproc

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/ctxnode"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/netconf"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/jobs"
	"ssi/vproc/procfs"
	"ssi/vproc/surrogate"
)

// migrateFromTimeout limits a migration that another node has requested. The migration fails earlier if it makes no
// progress.
const migrateFromTimeout = 24 * time.Hour

// surveyTimeout limits a survey, which reads the descriptors of all processes on a node that may be overloaded.
const surveyTimeout = 2 * time.Minute

// drainedTimeout is how long a node may take to learn that it is drained, and to resign as director.
const drainedTimeout = 15 * time.Second

// registerDrain registers the methods for package drain, which the local socket forwards to the node concerned.
func (s *Space) registerDrain(t *ics.Transport, local *api.Server) {
	t.Handle(api.MethodSurvey, ics.JSON(s.survey))
	t.Handle(api.MethodMigrateFrom, ics.JSON(s.migrateFrom))
	forwardForRoot(t, local, api.MethodReleasePorts, func(p api.ReleasePorts) id.Node { return p.Node },
		func(ctx context.Context, _ api.ReleasePorts) error { return s.rexec.ReleasePorts(ctx) })
	forwardToIOD(t, local, api.MethodFetchSysV, func(p api.FetchSysV) id.Node { return p.Node })
	forwardToIOD(t, local, api.MethodRecallSysV, func(p api.RecallSysV) id.Node { return p.Node })
	forwardToIOD(t, local, api.MethodMoveShm, func(p api.ShmMove) id.Node { return p.Node })
	local.Handle(api.MethodSurvey, api.LimitedTo(surveyTimeout, true, api.Answers(
		func(ctx context.Context, p api.SurveyParams) (api.Survey, error) {
			return ics.CallJSON[api.Survey](ctx, t, p.Node, api.MethodSurvey, p)
		})))
	local.Handle(api.MethodMigrateFrom, api.With(func(ctx context.Context, c *api.Call, m api.MigrateFrom) error {
		if !c.Peer.Root() {
			return errno.New(errno.Permission, c.Method, 0, "only root may do this")
		} else if !m.To.Valid() || m.PID <= 0 {
			return errno.New(errno.Invalid, "", 0, "a valid PID and node number are required")
		}
		ctx, cancel := context.WithTimeout(ctx, migrateFromTimeout)
		defer cancel()
		reply, err := ics.CallJSON[api.Migrated](ctx, t, m.Node, api.MethodMigrateFrom, m)
		if err != nil {
			return err
		}
		return c.Reply(reply)
	}))
}

// forwardToIOD makes the local socket pass root's requests for a method to iod on the node that they name.
func forwardToIOD[P any](t *ics.Transport, local *api.Server, method string, node func(P) id.Node) {
	forwardForRoot(t, local, method, node, func(ctx context.Context, p P) error {
		if _, err := os.Stat(keeper.IODSocket); err != nil {
			return errno.New(errno.NotFound, "", 0, "the node has no iod")
		}
		return api.Ask(ctx, keeper.IODSocket, method, p, nil)
	})
}

// forwardForRoot makes the local socket pass root's requests for a method to serve on the node that they name.
func forwardForRoot[P any](t *ics.Transport, local *api.Server, method string, node func(P) id.Node,
	serve func(context.Context, P) error) {
	t.Handle(method, ics.JSON(func(ctx context.Context, p P) (none struct{}, _ error) { return none, serve(ctx, p) }))
	local.Handle(method, api.With(func(ctx context.Context, c *api.Call, p P) error {
		if !c.Peer.Root() {
			return errno.New(errno.Permission, c.Method, 0, "only root may do this")
		}
		ctx, cancel := context.WithTimeout(ctx, migrateFromTimeout)
		defer cancel()
		none, err := ics.CallJSON[struct{}](ctx, t, node(p), method, p)
		if err != nil {
			return err
		}
		return c.Reply(none)
	}))
}

// awaitDrained waits until this node knows that it is drained, and has its virtual addresses as a mere backend. A
// director drops them while it resigns, and their connections could then neither be recognized nor migrate.
func (s *Space) awaitDrained(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainedTimeout)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 50*time.Millisecond) {
		if !s.cluster.TakesWork() && !s.directs() {
			return nil
		}
	}
	return errno.New(errno.Timeout, "", s.cluster.Self(),
		"it still takes work or directs a virtual address; try again")
}

// survey lists what would end with this node.
func (s *Space) survey(ctx context.Context, p api.SurveyParams) (survey api.Survey, err error) {
	if p.Drained {
		if err := s.awaitDrained(ctx); err != nil {
			return survey, err
		}
	}
	// This comes first, so that an arriving process is seen as a migration or as a job.
	if survey.Objects, err = s.rexec.Served(ctx); err != nil {
		return survey, err
	}
	if s.services.HasMutedAddress() {
		survey.Objects = append(survey.Objects, api.MutedServiceAddress)
	}
	all, err := s.userProcesses(ctx)
	if err != nil {
		return survey, err
	}
	survey.Jobs = jobs.Divide(all, p)
	if err := s.surveyTempFiles(&survey, all); err != nil {
		return survey, fmt.Errorf("list the temporary files: %w", err)
	}
	if err := surveyIPC(ctx, &survey); err != nil {
		return survey, fmt.Errorf("list the IPC objects: %w", err)
	}
	return survey, nil
}

// surveyTempFiles adds which jobs may need node-local temporary files.
func (s *Space) surveyTempFiles(survey *api.Survey, all []jobs.Process) error {
	local := []string{"/var/tmp"}
	if survey.SharedTmp = unix.Access(api.SharedTmpMark, unix.F_OK) == nil; !survey.SharedTmp {
		local = append(local, "/tmp")
	}
	if len(survey.Jobs) == 0 { // an empty node can be drained while the root is unavailable
		return nil
	}
	return procfs.InView(s.keep, func() error {
		files, err := jobs.ReadTempFiles(local...)
		jobs.MarkTempFiles(survey.Jobs, all, files)
		return err
	})
}

// userProcesses returns the processes of the process space and their descendants, and the surrogates.
func (s *Space) userProcesses(ctx context.Context) (all []jobs.Process, err error) {
	view, err := procfs.View(s.keep)
	if err != nil {
		return nil, err
	}
	defer func() { _ = view.Close() }()
	namespace, err := sys.Inode(int(view.Fd()))
	if err != nil {
		return nil, err
	}
	pids, err := proc.Numbers("/proc")
	if err != nil {
		return nil, err
	}
	addresses, err := netconf.FloatingAddresses()
	if err != nil {
		return nil, err
	}
	var found []int32
	for _, pid := range pids {
		if inProcessSpace(proc.Task(pid), namespace) {
			found = append(found, int32(pid))
		}
	}
	surrogates, seen := s.locations.Surrogates(), map[int32]bool{}
	for ; len(found) > 0 && ctx.Err() == nil; found = found[1:] {
		pid := id.PID(found[0])
		if seen[found[0]] || pid.Home() == 0 {
			continue
		}
		seen[found[0]] = true
		isSurrogate := slices.Contains(surrogates, pid)
		p, ok := jobs.Read(found[0], addresses)
		if !ok || s.locations.Hidden(pid) && !isSurrogate || servesCluster(&p) {
			continue
		}
		if isSurrogate {
			p.Away = s.locations.Elsewhere(pid)
		}
		p.Origin = image.Origin(proc.Task(int(pid)))
		p.Guest = s.locations.Here(pid) && !s.rexec.Adopted(pid)
		p.ParentAway = id.PID(p.Parent).Home() != s.cluster.Self() && surrogate.Is(int(p.Parent))
		all, found = append(all, p), append(found, proc.Children(p.PID)...)
	}
	jobs.ReadOffsets(all)
	return all, context.Cause(ctx)
}

// inProcessSpace reports whether a process has the users' mount namespace, or was started in their cgroups.
func inProcessSpace(pid int, namespace uint64) bool {
	var st unix.Stat_t
	if unix.Stat(fmt.Sprintf("/proc/%d/ns/mnt", pid), &st) == nil && st.Ino == namespace {
		return true
	}
	if _, plain := ctxnode.Of(pid); plain {
		return true
	}
	cgroups, _ := proc.File(pid, "cgroup") // empty if it has exited
	base := strings.Split(os.Getenv(keeper.CgroupEnv), "/")
	return len(base) > 2 && strings.Contains(string(cgroups), "/"+strings.Join(base[len(base)-2:], "/")+"/")
}

// servesCluster reports whether a process is a daemon of ssi, or works for one.
func servesCluster(p *jobs.Process) bool {
	if p.UID == 0 && keeper.IsOurName(p.Name) { // reading the command line of any other might block
		if cmdline, _ := proc.File(int(p.PID), "cmdline"); keeper.IsRole(p.UID, cmdline) { // such as getty
			return true
		}
	}
	return keeper.RoleOf(int(p.PID)) != "" || isHelper(int(p.PID), int(p.Parent)) ||
		p.Parent > 1 && keeper.RoleOf(int(p.Parent)) != "" || proc.Program(int(p.PID)) == "memfd:"+proc.StandIn
}

// surveyIPC adds the IPC objects that this node stores.
func surveyIPC(ctx context.Context, survey *api.Survey) error {
	if _, err := os.Stat(keeper.IODSocket); err != nil {
		return nil //nolint:nilerr // this node has no iod
	}
	var sysv api.SysVObjects
	var shm api.ShmFiles
	var queues api.Queues
	if err := cmp.Or(api.Ask(ctx, keeper.IODSocket, api.MethodSysV, struct{}{}, &sysv),
		api.Ask(ctx, keeper.IODSocket, api.MethodShmFiles, api.ListShm{AllTypes: true}, &shm),
		api.Ask(ctx, keeper.IODSocket, api.MethodQueues, struct{}{}, &queues)); err != nil {
		return err
	}
	for _, o := range sysv.Objects {
		if survey.Objects = append(survey.Objects, o.Name()); call.Home(o.ID) != 0 {
			survey.SysV = append(survey.SysV, o)
		}
	}
	for _, f := range shm.Files {
		survey.Objects, survey.Shm = append(survey.Objects, api.ShmObject(f.Name)), append(survey.Shm, f.Name)
	}
	for _, q := range queues.Queues {
		survey.Objects = append(survey.Objects, fmt.Sprintf("POSIX message queue %q", q.Name))
	}
	return nil
}
