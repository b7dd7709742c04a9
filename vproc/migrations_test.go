package vproc

import (
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/testkit"

	"ssi/vproc/rexec"
)

func TestSignalRequestShares(t *testing.T) {
	testkit.NeedRoot(t, "starts processes of other users")
	m := migrations{&Space{signalRequests: rate.NewQueue[signalRequest](maxSignalRequests)}}
	pids := map[uint32]id.PID{}
	testkit.CheckShareSize(t, 1024, func(uid uint32) func() {
		if pids[uid] == 0 {
			cmd := exec.CommandContext(t.Context(), "/bin/cat")
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
			_, err := cmd.StdinPipe()
			testkit.Must(t, err)
			testkit.Must(t, cmd.Start())
			t.Cleanup(func() { _ = cmd.Wait() })
			pids[uid] = id.PID(cmd.Process.Pid)
			testkit.Eventually(t, "the end of execve", func() bool {
				return rexec.MayMove(pids[uid], api.Peer{UID: uid}) == nil
			})
		}
		if m.handleSignal(&call.Caller{EUID: uid, Caps: 1 << unix.CAP_SYS_ADMIN}, pids[uid], nil) != 0 {
			return nil
		}
		return func() { m.signalRequests.Get(t.Context()) }
	})
}
