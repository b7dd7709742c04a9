package image

import (
	"bufio"
	"bytes"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestFiltersAreRestored(t *testing.T) {
	if !masterOfFilters() || runtime.GOARCH != "amd64" {
		t.Skip("skipped: needs root without a seccomp filter, on x86-64")
	}
	program := testkit.Dir(t) + "/filtered"
	if out, err := exec.Command(testkit.Program(t, "gcc"), "-w", "-pthread", "-o", program, "testdata/filtered.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	in, ask, err := os.Pipe()
	testkit.Must(t, err)
	told, out, err := os.Pipe()
	testkit.Must(t, err)
	defer func() { _, _, _, _ = in.Close(), ask.Close(), told.Close(), out.Close() }()
	answers := bufio.NewReader(told)
	hear := func(want string) {
		t.Helper()
		_, _ = ask.WriteString("\n")
		if got, _ := answers.ReadString('\n'); got != want {
			t.Fatalf("it says %q, want %q", got, want)
		}
	}
	start := func(args ...string) *exec.Cmd {
		c := exec.Command(program, args...)
		c.Stdin, c.Stdout, c.Dir = in, out, "/"
		testkit.Must(t, c.Start())
		t.Cleanup(func() { _, _ = c.Process.Kill(), c.Wait() })
		return c
	}
	var image bytes.Buffer
	save := func(s *Snapshot) error { return s.Save(&image) }

	strict := start("strict")
	hear("strict\n")
	if err := Checkpoint(t.Context(), strict.Process.Pid, true, save); err == nil || !strings.Contains(err.Error(), "strict mode") {
		t.Errorf("the strict mode: %v", err)
	}
	hear("strict\n")
	_, _ = strict.Process.Kill(), strict.Wait()

	c := start()
	const errors = "77 0 77 88 \n"
	hear(errors)
	testkit.Must(t, Checkpoint(t.Context(), c.Process.Pid, true, save))
	_ = c.Wait()
	if v := image.Bytes()[len(magic)]; v < 3 {
		t.Errorf("readers of version %d take it, and leave its filters out", v)
	}
	head, err := ReadHead(&image)
	testkit.Must(t, err)
	testkit.Must(t, Restart(t.Context(), head, [3]int{int(in.Fd()), int(out.Fd()), int(out.Fd())}, nil))
	hear(errors)
	_ = ask.Close()
	var ws unix.WaitStatus
	if _, err := unix.Wait4(c.Process.Pid, &ws, 0, nil); err != nil || ws != 0 {
		t.Errorf("its end: %#x, %v", ws, err)
	}
}

func TestKernelThreadIsUnfit(t *testing.T) {
	if comm, _ := os.ReadFile("/proc/2/comm"); string(comm) != "kthreadd\n" {
		t.Skip("skipped: no threads of the kernel are to be seen")
	}
	if err := Unfit(2, 0); err == nil || !strings.Contains(err.Error(), "kernel thread") {
		t.Error(err)
	}
}
