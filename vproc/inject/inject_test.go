package inject

import (
	"bufio"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// cat starts one. unharmed checks that it copies a line, and that nothing is blocked or traced.
func cat(t *testing.T) (pid int, unharmed func()) {
	testkit.NeedRoot(t, "it traces")
	if runtime.GOARCH != "amd64" {
		t.Skip("skipped: only programs of x86-64 are seized")
	}
	cmd := exec.Command("cat")
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	testkit.Must(t, errors.Join(err1, err2, cmd.Start()))
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	lines := bufio.NewReader(out)
	unharmed = func() {
		t.Helper()
		fmt.Fprintln(in, "a line")
		line, err := lines.ReadString('\n')
		status, _ := proc.File(cmd.Process.Pid, "status")
		if line != "a line\n" || string(proc.Field(status, "SigBlk")) != "0000000000000000" || string(proc.Field(status, "TracerPid")) != "0" {
			t.Fatalf("%q, %v\n%s", line, err, status)
		}
	}
	unharmed()
	return cmd.Process.Pid, unharmed
}

func TestBatch(t *testing.T) {
	pid, unharmed := cat(t)
	before, _ := proc.File(pid, "maps")
	testkit.Must(t, sys.OnThread(func() error {
		p, err := Seize(t.Context(), pid, nil)
		if err != nil {
			return err
		}
		var b Batch
		dir := make([]byte, 5)
		own, failed := b.Call("getpid", unix.SYS_GETPID), b.Try(unix.SYS_CLOSE, -1)
		b.Call("chdir", unix.SYS_CHDIR, "/usr")
		b.Call("getcwd", unix.SYS_GETCWD, dir, len(dir))
		if err := p.Main().Run(&b); err != nil || own.Value != int64(pid) || failed.Err() != unix.EBADF || string(dir) != "/usr\x00" {
			t.Errorf("%v: process %d in %q; %v", err, own.Value, dir, failed.Err())
		}
		if err := p.Exec("/no/such", nil, nil); !errors.Is(err, unix.ENOENT) {
			t.Errorf("a program that is not there: %v", err)
		}
		return p.Release()
	}))
	unharmed()
	if after, _ := proc.File(pid, "maps"); string(after) != string(before) {
		t.Errorf("it has\n%s\nand had\n%s", after, before)
	}
}

// After SeizeForExec, Exec maps no memory, and a failure leaves the stack as it was.
func TestExecBorrowsStack(t *testing.T) {
	pid, unharmed := cat(t)
	testkit.Must(t, sys.OnThread(func() error {
		p, err := SeizeForExec(t.Context(), pid)
		if err != nil {
			return err
		}
		start, _, _ := p.area("[stack]")
		var before, after [256]byte
		testkit.Must(t, p.Read(start, &before))
		if err := p.Exec("/no/such", []string{"program"}, nil); !errors.Is(err, unix.ENOENT) {
			t.Errorf("a missing program: %v", err)
		}
		testkit.Must(t, p.Read(start, &after))
		if maps, _ := proc.File(pid, "maps"); string(maps) != string(p.Maps) || after != before {
			t.Errorf("the stack ends in %q, and the mappings are\n%s", after, maps)
		}
		return p.Release()
	}))
	unharmed()
}

// The tracer ends before a call, within it, and after it.
func TestTracerDies(t *testing.T) {
	pid, unharmed := cat(t)
	for stops := range 3 {
		ended := make(chan error, 1)
		go sys.OnThread(func() error {
			p, err := Seize(t.Context(), pid, nil)
			if err == nil {
				err = p.Main().diverted(func() (err error) {
					for range stops {
						err = errors.Join(err, p.Main().toSyscall())
					}
					ended <- err
					runtime.Goexit()
					return nil
				})
			}
			ended <- err
			return nil
		})
		testkit.Must(t, testkit.Receive(t, "the tracer", ended))
		unharmed()
	}
}

// Of a process that is killed it is known which calls it has made.
func TestWitness(t *testing.T) {
	pid, _ := cat(t)
	testkit.Must(t, sys.OnThread(func() error {
		p, err := Seize(t.Context(), pid, nil)
		if err != nil {
			return err
		}
		defer p.Kill()
		if value, err := p.Main().Witness(unix.SYS_CLOSE, -1); err != nil || value != -int64(unix.EBADF) {
			t.Errorf("a call that fails: %d, %v", value, err)
		}
		if value, err := p.Main().Witness(unix.SYS_KILL, pid, int(unix.SIGKILL)); err != nil || value != 0 {
			t.Errorf("the call in which it is killed: %d, %v", value, err)
		}
		if _, err := p.Main().Witness(unix.SYS_KILL, pid, 0); err == nil {
			t.Error("it has made a call after its end")
		}
		return nil
	}))
}
