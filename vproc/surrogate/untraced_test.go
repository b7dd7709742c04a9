//go:build amd64

package surrogate

import (
	"errors"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/inject"
)

// A surrogate whose seccomp filter kills it for queuing a signal also keeps its signals while it has no tracer.
func TestFilteredSurrogateKeepsSignals(t *testing.T) {
	pid, sees := begin(t)
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_RT_TGSIGQUEUEINFO, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_KILL_PROCESS},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	p := hold(t, pid)
	for !HasOwnFilter(pid) {
		testkit.Must(t, p.do(func(t *tracee) error {
			head := inject.Bytes([2]uint64{uint64(len(filter)), t.registers.SP + unix.SizeofSockFprog})
			_, err := t.call(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, append(head, inject.Bytes(filter)...))
			return err
		}))
	}
	testkit.Must(t, p.do(func(t *tracee) error { // as after a migration, it has no handler
		t.setAction(realTime, sys.Action{})
		t.over = true
		return errors.Join(t.aim(sysPause, [6]uint64{}), unix.PtraceDetach(pid))
	}))
	for round := range 2 {
		p.Release()
		loseTracer(t, pid)
		first, second := queue(t, pid, 2*round), queue(t, pid, 2*round+1)
		testkit.Eventually(t, "the signal is delivered", func() bool {
			status, _ := proc.File(pid, "status")
			return string(proc.Field(status, "SigBlk")) != "0000000000000000"
		})
		p = hold(t, pid)
		expect(t, p, first, second)
		p.Release()
		p = hold(t, pid)
		expect(t, p, queue(t, pid, 9)) // and not the first again
	}
	p.Exit(0)
	sees(0)
}

// A signal must not be dequeued before it has a handler: the death of the tracer would then kill the surrogate.
func TestPendingSignalWaitsForHandler(t *testing.T) {
	pid, sees := begin(t)
	p := hold(t, pid)
	testkit.Must(t, p.do(func(t *tracee) error { // as after execve(2)
		t.setAction(realTime, sys.Action{})
		t.over = true
		return errors.Join(t.aim(sysPause, [6]uint64{}), unix.PtraceDetach(pid))
	}))
	p.Release()
	queue(t, pid, 1)
	caught := make(chan uint64, 1)
	p, err := Hold(pid, Hooks{Signal: func([]byte, func(*unix.Siginfo)) bool {
		status, _ := proc.File(pid, "status")
		mask, _ := strconv.ParseUint(string(proc.Field(status, "SigCgt")), 16, 64)
		caught <- mask
		return false
	}})
	testkit.Must(t, err)
	if mask := testkit.Receive(t, "the signal", caught); mask>>(realTime-1)&1 == 0 {
		t.Errorf("signal %d was dequeued while only %#x had handlers", realTime, mask)
	}
	p.Exit(0)
	sees(0)
}
