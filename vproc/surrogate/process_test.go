//go:build amd64

package surrogate

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"
	"unsafe"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

const (
	roleVariable = "SURROGATE_TEST_ROLE"
	realTime     = unix.Signal(40)
)

// TestMain may be the parent of a surrogate, which prints its PID and all that wait(2) tells; or its tracer.
func TestMain(m *testing.M) {
	switch os.Getenv(roleVariable) {
	case "":
		goleak.VerifyTestMain(m)
	case "parent":
		child := exec.Command(os.Args[1])
		child.SysProcAttr = &unix.SysProcAttr{Setpgid: true, Pdeathsig: unix.SIGKILL}
		if child.Start() != nil {
			os.Exit(1)
		}
		fmt.Println(child.Process.Pid)
		for ws := unix.WaitStatus(0); ; {
			if _, err := unix.Wait4(-1, &ws, unix.WUNTRACED|unix.WCONTINUED, nil); err == nil {
				fmt.Println(int(ws))
			} else if !errors.Is(err, unix.EINTR) {
				return
			}
		}
	case "tracer":
		pid, _ := strconv.Atoi(os.Args[1])
		p, err := Hold(pid, Hooks{})
		if err != nil {
			os.Exit(1)
		}
		if os.Args[2] == "true" {
			p.Stop(unix.SIGSTOP, false)
		}
		fmt.Println(0)
		<-p.Done()
	}
}

// play runs this program in a role. next is the next number that it prints.
func play(t *testing.T, role string, args ...string) (cmd *exec.Cmd, next func() int) {
	t.Helper()
	cmd = exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), roleVariable+"="+role)
	out, err := cmd.StdoutPipe()
	testkit.Must(t, err)
	testkit.Must(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	lines := bufio.NewReader(out)
	return cmd, func() int {
		t.Helper()
		got := make(chan int, 1)
		go func() {
			n := -1
			_, _ = fmt.Fscanln(lines, &n)
			got <- n
		}()
		return testkit.Receive(t, "a number of the "+role, got)
	}
}

// begin makes a surrogate. sees fails unless that is the next status that its parent gets.
func begin(t *testing.T) (pid int, sees func(unix.WaitStatus)) {
	t.Helper()
	return beginProgram(t, sys.Idle())
}

func beginProgram(t *testing.T, program []byte) (pid int, sees func(unix.WaitStatus)) {
	t.Helper()
	testkit.NeedRoot(t, "it traces a process that is not its child")
	_, next := play(t, "parent", testkit.WriteFile(t, filepath.Join(t.TempDir(), Name), program, 0o711))
	return next(), func(want unix.WaitStatus) {
		t.Helper()
		if got := next(); got != int(want) {
			t.Fatalf("its parent sees %#x, want %#x", got, int(want))
		}
	}
}

func hold(t *testing.T, pid int) *Process {
	t.Helper()
	p, err := Hold(pid, Hooks{})
	testkit.Must(t, err)
	t.Cleanup(func() { p.Exit(0) })
	return p
}

// queue is sigqueue(3), and returns the siginfo_t.
func queue(t *testing.T, pid, value int) []byte {
	t.Helper()
	const siQueue = -1
	info := make([]byte, sys.SiginfoSize)
	_, err := binary.Encode(info, binary.NativeEndian, []int32{int32(realTime), 0, siQueue, 0, 77, 88, int32(value)})
	testkit.Must(t, err)
	if _, _, e := unix.Syscall(unix.SYS_RT_SIGQUEUEINFO, uintptr(pid), uintptr(realTime),
		uintptr(unsafe.Pointer(&info[0]))); e != 0 {
		t.Fatal(e)
	}
	return info
}

func expect(t *testing.T, p *Process, infos ...[]byte) {
	t.Helper()
	for i, want := range infos {
		got := make(chan []byte, 1)
		go func() {
			info, _ := p.Next(t.Context().Done())
			got <- info
		}()
		if info := testkit.Receive(t, "a signal", got); string(info) != string(want) {
			t.Fatalf("signal %d is %x, want %x", i, info, want)
		}
	}
}

func TestSignalsKeepOrderAndData(t *testing.T) {
	pid, sees := begin(t)
	p := hold(t, pid)
	var sent [][]byte
	for i := range 300 {
		switch sent = append(sent, queue(t, pid, i)); {
		case i == 150: // some wait in the kernel for the next tracer
			expect(t, p, sent...)
			p.Release()
			sent = [][]byte{queue(t, pid, -1), queue(t, pid, -2)}
			p = hold(t, pid)
		case i%7 == 0:
			testkit.Must(t, p.Shed("busy"))
		}
	}
	expect(t, p, sent...)
	p.Exit(0)
	if sees(0); !errors.Is(p.Shed("late"), ErrEnded) {
		t.Error("it takes orders after its end")
	}
	if info, err := p.Next(nil); !errors.Is(err, io.EOF) {
		t.Errorf("one more signal: %x, %v", info, err)
	}
}

// Between its execve and Hold another role may have seized it, taking it for the process that it was.
func TestHoldWaitsForAnotherTracer(t *testing.T) {
	pid, sees := begin(t)
	other, next := play(t, "tracer", strconv.Itoa(pid), "false")
	next()
	defer time.AfterFunc(50*time.Millisecond, func() { _ = other.Process.Kill() }).Stop()
	hold(t, pid).Exit(0)
	sees(0)
}

func TestParentSeesStops(t *testing.T) {
	pid, sees := begin(t)
	p := hold(t, pid)
	for _, sig := range []unix.Signal{unix.SIGSTOP, unix.SIGTSTP, unix.SIGTTIN, unix.SIGSTOP} {
		if !p.Stop(sig, sig == unix.SIGTSTP) {
			t.Fatalf("%v does not stop it", sig)
		}
		sees(unix.WaitStatus(sig)<<8 | 0x7f)
		testkit.Must(t, p.Shed("stopped")) // which must not continue it
		testkit.Must(t, unix.Kill(pid, unix.SIGCONT))
		sees(0xffff)
		if info, err := p.Next(nil); err != nil || sys.DecodeSiginfo(info).Signal != unix.SIGCONT {
			t.Fatalf("after %v it tells of %x, %v", sig, info, err)
		}
	}
}

func TestParentSeesTheEnd(t *testing.T) {
	const core = 0x80
	for _, ws := range []unix.WaitStatus{0, 7 << 8, 255 << 8, 1, 9, 13, 15, 40, 11 | core} {
		pid, sees := begin(t)
		hold(t, pid).Exit(ws)
		sees(ws &^ core)
	}
	pid, sees := begin(t)
	p := hold(t, pid)
	testkit.Must(t, unix.Kill(pid, unix.SIGKILL))
	testkit.Receive(t, "its end", p.Done())
	sees(9)
}

func TestOutlivesItsTracer(t *testing.T) {
	for stopped, state := range map[bool]byte{false: 'S', true: 'T'} {
		pid, sees := begin(t)
		tracer, next := play(t, "tracer", strconv.Itoa(pid), strconv.FormatBool(stopped))
		if next() != 0 {
			t.Fatal("it is not held")
		}
		_, _ = tracer.Process.Kill(), tracer.Wait()
		awaitState(t, pid, state)
		p := hold(t, pid)
		if stopped {
			sees(unix.WaitStatus(unix.SIGSTOP)<<8 | 0x7f)
			p.Signal(unix.SIGCONT)
			sees(0xffff)
		} else {
			expect(t, p, queue(t, pid, 1))
		}
		p.Exit(3 << 8)
		sees(3 << 8)
	}
}

// Signals that arrive while a surrogate has no tracer reach the next one, in order and with their data.
func TestSignalsWaitForTheNextTracer(t *testing.T) {
	pid, sees := begin(t)
	for _, sig := range []unix.Signal{realTime, unix.SIGTERM, unix.SIGTSTP, unix.SIGWINCH, unix.SIGSEGV, 64} {
		loseTracer(t, pid)
		var queued [][]byte
		testkit.Must(t, unix.Kill(pid, sig))
		awaitState(t, pid, 'S')
		for i := range 3 {
			queued = append(queued, queue(t, pid, i))
		}
		p := hold(t, pid)
		raw, err := p.Next(nil)
		testkit.Must(t, err)
		if info := sys.DecodeSiginfo(raw); info.Signal != sig || int(info.PID) != os.Getpid() {
			t.Fatalf("after %v, the first signal is %+v", sig, info)
		}
		expect(t, p, queued...)
		p.Release()
	}
	hold(t, pid).Exit(unix.WaitStatus(unix.SIGTERM))
	sees(unix.WaitStatus(unix.SIGTERM))
}

// A tracer that attaches inside the signal handler gets that signal.
func TestAttachInsideHandler(t *testing.T) {
	program := sys.Idle()
	copy(program[sys.IdleHandler%os.Getpagesize():], "\xeb\xfe") // an endless loop
	pid, _ := beginProgram(t, program)
	loseTracer(t, pid)
	info := queue(t, pid, 1)
	testkit.Eventually(t, "the handler runs", func() bool {
		status, _ := proc.File(pid, "status")
		return string(proc.Field(status, "SigBlk")) != "0000000000000000"
	})
	expect(t, hold(t, pid), info)
}

// loseTracer gives a surrogate a tracer, and kills that.
func loseTracer(t *testing.T, pid int) {
	t.Helper()
	tracer, next := play(t, "tracer", strconv.Itoa(pid), "false")
	next()
	awaitState(t, pid, 'S')
	_, _ = tracer.Process.Kill(), tracer.Wait()
}

// A tracer can use a surrogate that runs the program of e6d5524d, which ends after the pause(2) loop.
func TestReleasedProgram(t *testing.T) {
	program := sys.Idle()
	clear(program[sys.IdleHandler%os.Getpagesize():])
	pid, sees := beginProgram(t, program)
	p := hold(t, pid)
	awaitState(t, pid, 'S')
	expect(t, p, queue(t, pid, 1))
	p.Exit(0)
	sees(0)
}

func awaitState(t *testing.T, pid int, state byte) {
	t.Helper()
	testkit.Eventually(t, "it is in state "+string(state), func() bool {
		own, alive := proc.RelativesOf(int32(pid))
		if !alive {
			t.Fatal("the surrogate has died")
		}
		return own.State == state
	})
}

func TestOnlySurrogatesAreHeld(t *testing.T) {
	if _, err := Hold(os.Getpid(), Hooks{}); err == nil {
		t.Error("a test is held")
	}
}

// TestShedSoon: the surrogate sheds before another request, and by itself if none comes.
func TestShedSoon(t *testing.T) {
	name := func(pid int) string { b, _ := proc.File(pid, "comm"); return string(b) }
	pid, _ := begin(t)
	p := hold(t, pid)
	p.ShedSoon("first")
	if p.Continue(); name(pid) != "first\n" {
		t.Errorf("after a request, its name is %q", name(pid))
	}
	p.ShedSoon("second")
	testkit.Eventually(t, "the second name", func() bool { return name(pid) == "second\n" })
}
