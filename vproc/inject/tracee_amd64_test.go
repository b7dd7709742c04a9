package inject

import (
	"errors"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

func TestTracee(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.Command("cat")
	_, err := cmd.StdinPipe()
	testkit.Must(t, errors.Join(err, cmd.Start()))
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	pid := cmd.Process.Pid
	testkit.Eventually(t, "cat reads its input", func() bool {
		call, _ := proc.ReadSyscall(pid)
		return call.Nr == unix.SYS_READ && call.Args[0] == 0
	})
	awaitStop := func() (ws unix.WaitStatus) {
		_, err := unix.Wait4(pid, &ws, 0, nil)
		testkit.Must(t, err)
		return ws
	}

	thread := Tracee(pid)
	testkit.Must(t, thread.Attach())
	if err := thread.Attach(); !errors.Is(err, unix.EPERM) {
		t.Errorf("second Attach: got %v, want EPERM", err)
	}
	if _, err := thread.Registers(); !errors.Is(err, unix.ESRCH) {
		t.Errorf("Registers before the stop: got %v, want ESRCH", err)
	}
	testkit.Must(t, thread.Interrupt())
	awaitStop()
	r, err := thread.Registers()
	if err != nil || !r.Is64Bit() || r.Call != unix.SYS_READ {
		t.Fatalf("Registers = %+v, %v; want a 64-bit read(2)", r, err)
	}

	r.R15++
	testkit.Must(t, errors.Join(thread.SetRegisters(r), thread.SetMask(2), thread.SetOptionsUnfiltered(0)))
	if got, err := thread.Registers(); err != nil || got != r {
		t.Errorf("Registers = %+v, %v; want %+v", got, err, r)
	}
	if status, _ := proc.File(pid, "status"); string(proc.Field(status, "SigBlk")) != "0000000000000002" {
		t.Errorf("blocked signals: %s", proc.Field(status, "SigBlk"))
	}
	testkit.Must(t, unix.PtraceSyscall(pid, 0))
	if got := awaitStop().StopSignal(); got != SyscallStop {
		t.Errorf("stopped by %v, want SyscallStop", got)
	}
}
