package image

import (
	"os"
	"os/exec"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// TestReleasedImage restarts a checkpoint that the last release took of testdata/released/recall.c.
func TestReleasedImage(t *testing.T) {
	testkit.NeedRoot(t, "it restores a process")
	if runtime.GOARCH != "amd64" {
		t.Skip("skipped: checkpoints need x86-64")
	}
	open := func(path string, flag int) *os.File {
		f, err := os.OpenFile(path, flag, 0o600)
		testkit.Must(t, err)
		t.Cleanup(func() { _ = f.Close() })
		return f
	}
	image, err := ReadHead(open("../../testdata/released/e6d5524d/checkpoint.img", os.O_RDONLY))
	testkit.Must(t, err)
	adaptToHost(t, image.Process)

	dir := t.TempDir()
	in := open(testkit.WriteFile(t, dir+"/in", " after.", 0o600), os.O_RDONLY)
	out := open(dir+"/out", os.O_WRONLY|os.O_CREATE)
	testkit.Must(t, Restart(t.Context(), image, [3]int{int(in.Fd()), int(out.Fd()), int(out.Fd())}, nil))
	var status unix.WaitStatus
	_, err = unix.Wait4(image.Process.PID(), &status, 0, nil)
	testkit.Must(t, err)
	got, err := os.ReadFile(out.Name())
	testkit.Must(t, err)
	if want := "before after.before after."; string(got) != want || status.ExitStatus() != len(want) {
		t.Errorf("the process printed %q and ended with wait status %#x, want %q", got, status, want)
	}
}

// adaptToHost replaces the parts of p that depend on the machine and gives p a free PID.
func adaptToHost(t *testing.T, p *Process) {
	donor := exec.CommandContext(t.Context(), "sleep", "1000")
	testkit.Must(t, donor.Start())
	main := p.Threads[0]
	testkit.Must(t, sys.OnThread(func() error {
		seized, err := Seize(t.Context(), donor.Process.Pid, nil)
		if err != nil {
			return err
		}
		defer seized.Kill()
		main.Tid = int32(seized.PID)
		main.Xstate, err = xstateOf(seized.Main(), make([]byte, maxXstate))
		return err
	}))
	_ = donor.Wait() // it was killed
	p.Machine = plainHost(t).machine
	p.Limits, main.Settings = nil, nil
	p.Credentials.Permitted, p.Credentials.Effective, p.Credentials.Bounding = 0, 0, 0
	p.Areas = slices.DeleteFunc(p.Areas, func(a *Area) bool { return a.Kernels != "" })
}
