package remote

import (
	"context"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
)

// toDirectory is for pidfd_send_signal on the directory of a process in the clusterwide /proc, as killall(1) does it:
// what the kernel takes for one of its own there (pidfd_send_signal(2)) is a signal to that process.
func (m *Remote) toDirectory(ctx context.Context, r *call.Request, pid id.PID) call.Outcome {
	if r.Args[3] != 0 {
		return call.Fail(unix.EINVAL)
	}
	to := *r
	to.File = nil
	to.Nr, to.Args = call.Kill, [6]uint64{uint64(pid), r.Args[1]}
	if len(r.In) > 0 {
		to.Nr, to.Args[2] = call.RtSigqueueinfo, 1
	}
	o, ok := m.Quick(&to)
	if !ok {
		o = m.toProcess(ctx, &to, pid)
	}
	if o.Continue { // it lives here, but the caller's kernel does not know the directory
		return call.Outcome{Reply: m.outcome(ctx, ask{r: &to})}
	}
	return o
}
