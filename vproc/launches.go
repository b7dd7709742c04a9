package vproc

import (
	"context"
	"os"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/vproc/image"
	"ssi/vproc/launch"
	"ssi/vproc/loadlist"
	"ssi/vproc/procfs"
)

// openLauncher sets up load levelling at exec time.
func (s *Space) openLauncher(local *api.Server) {
	s.launcher = launch.New(launch.Config{
		Self: s.cluster.Self(), List: s.programs.List, Table: s.level.Table, Move: s.rexec.Launch, Log: s.log,
		CFS: s.usersCFS,
		Busy: func() bool {
			running, cpus, err := s.procs.RunQueue()
			return err == nil && running >= cpus
		},
	})
	local.Handle(api.ProcessShell, api.With(s.handleShell))
}

// usersCFS implements launch.Config.CFS. On error the result is empty, so programs start locally.
func (s *Space) usersCFS() map[uint64]bool {
	var mounts []byte
	if own, err := os.OpenRoot("/proc"); err == nil { // not the clusterwide /proc
		defer func() { _ = own.Close() }()
		_ = procfs.InView(s.keep, func() (err error) {
			mounts, err = own.ReadFile("thread-self/mountinfo")
			return err
		})
	}
	return image.CFSDevices(string(mounts))
}

// updateLauncher makes the launcher intercept the listed programs, if levelling is on and there is another node.
func (s *Space) updateLauncher(root *os.File, l *loadlist.List) {
	if len(runningNodes(s.cluster.Members().Load())) < 2 || !s.level.On() {
		l = nil
	}
	s.launcher.Update(root, l)
}

// handleShell serves api.ProcessShell.
func (s *Space) handleShell(_ context.Context, call *api.Call, _ struct{}) error {
	if call.Peer.PID == 0 || !loadlist.OfShell(int(call.Peer.PID)) {
		return errno.New(errno.Invalid, "", 0, "the caller is not bash-ll in the process space")
	}
	root, err := s.usersRoot()
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	s.launcher.Shell()
	s.updateLauncher(root, s.programs.List())
	return call.Reply(struct{}{})
}
