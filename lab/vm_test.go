package lab

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ssi/internal/errno"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func TestNewestKernel(t *testing.T) {
	for _, c := range []struct {
		files []string
		want  string
	}{
		{nil, ""},
		{[]string{"/boot/vmlinuz-6.1.0-40-amd64", "/boot/vmlinuz-5.10"}, ""},
		{[]string{"/boot/vmlinuz-6.12", "/boot/vmlinuz-old"}, "/boot/vmlinuz-6.12"},
		{[]string{"/boot/vmlinuz-6.12.100+deb13-amd64", "/boot/vmlinuz-6.12.9+deb13-amd64"}, "/boot/vmlinuz-6.12.100+deb13-amd64"},
		{[]string{"/boot/vmlinuz-6.12.9", "/boot/vmlinuz-10.1-x"}, "/boot/vmlinuz-10.1-x"},
	} {
		if got := newestKernel(c.files); got != c.want {
			t.Errorf("newest of %q: %q, want %q", c.files, got, c.want)
		}
	}
}

// Who waits in vain for the nodes is told what was missing last, also when the last question found no answer.
func TestAwaitUp(t *testing.T) {
	for _, answers := range [][]string{{"node 2: COMINGUP"}, {"node 2: DOWN", "node 2: COMINGUP"}, {}} {
		ctx, cancel := context.WithCancel(t.Context())
		want := "node 1 is silent"
		if len(answers) > 0 {
			want = "node 2: COMINGUP"
		}
		err := awaitUp(ctx, 0, func(ctx context.Context) (string, error) {
			if len(answers) == 0 {
				cancel()
				return "node 1 is silent", ctx.Err()
			}
			why := answers[0]
			answers = answers[1:]
			return why, nil
		})
		if errno.KindOf(err) != errno.Timeout || !strings.Contains(err.Error(), "not all nodes came UP: "+want+";") {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	broken := errors.New("broken")
	if err := awaitUp(t.Context(), 0, func(context.Context) (string, error) { return "", broken }); !errors.Is(err, broken) {
		t.Errorf("got %v", err)
	}
}

// A kernel that is not there is named with how to get one.
func TestVMKernelMissing(t *testing.T) {
	if err := vm.Available(vm.BIOS); err != nil {
		t.Skipf("skipped: %v", err)
	}
	if _, err := os.Stat("/bin/busybox"); err != nil {
		t.Skipf("skipped: %v", err)
	}
	v := &VM{Kernel: filepath.Join(t.TempDir(), "none"), Initramfs: func() initramfs.Config { return initramfs.Config{} }}
	if err := v.complete(2); err == nil || !strings.Contains(err.Error(), "apt-get download") {
		t.Errorf("no kernel: %v", err)
	}
	if err := v.complete(maxVMs + 1); errno.KindOf(err) != errno.Invalid {
		t.Errorf("too many machines: %v", err)
	}
}

// The output of a command is the same however the console's text is cut.
func TestFrame(t *testing.T) {
	const typed = "# echo ssi-\"\"begin-7; (x); echo ssi-\"\"end-7-$?-\nssi-begin-6\n"
	for _, c := range []struct{ said, want string }{
		{"hello\n", "hello\n"}, {"", ""}, {"no line feed", "no line feed"}, {"ssi-end-7-\nssi-end-", "ssi-end-7-\nssi-end-"}, {"ssi-end-7", "ssi-end-7"},
	} {
		text := []byte(typed + "ssi-begin-7\n" + c.said + "ssi-end-7-42-\n# ")
		for size := 1; size <= len(text); size++ {
			f, err := newFrame(7)
			testkit.Must(t, err)
			var got []byte
			status, done := 0, false
			for piece := range slices.Chunk(text, size) {
				var out []byte
				if out, status, done = f.feed(piece); len(out) > 0 {
					got = append(got, out...)
				}
				if done {
					break
				}
			}
			if !done || status != 42 || string(got) != c.want {
				t.Fatalf("pieces of %d: %q, status %d, done %v; want %q", size, got, status, done, c.want)
			}
		}
	}
}

// What is shown at once must not wait for more: a prompt has no line feed.
func TestFrameShowsPrompt(t *testing.T) {
	f, err := newFrame(1)
	testkit.Must(t, err)
	if out, _, done := f.feed([]byte("ssi-begin-1\n# ")); string(out) != "# " || done {
		t.Errorf("%q, %v", out, done)
	}
}

func FuzzFrame(f *testing.F) {
	f.Add([]byte("ssi-begin-1\nx"), []byte("y ssi-end-1-0-"))
	f.Add([]byte("ssi-begin-1\nssi-end-1-"), []byte("9999-ssi-end-1-255-"))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		fr, err := newFrame(1)
		testkit.Must(t, err)
		total := 0
		for _, p := range [][]byte{a, b} {
			out, status, done := fr.feed(p)
			total += len(out)
			if status < 0 || status > 999 {
				t.Fatalf("status %d", status)
			}
			if done {
				break
			}
		}
		if total > len(a)+len(b) || len(fr.rest) > len(a)+len(b) {
			t.Fatal("more came out than went in")
		}
	})
}

func TestSeen(t *testing.T) {
	const said = "abc node2: press node2: press Enter\n"
	for size := 1; size <= len(said); size++ {
		s, at := seen{text: []byte("node2: press Enter")}, 0
		for piece := range slices.Chunk([]byte(said), size) {
			at += len(piece)
			if s.in(piece) {
				break
			}
		}
		if end := strings.Index(said, "\n"); at < end || at >= end+size {
			t.Errorf("pieces of %d: found after %d bytes", size, at)
		}
	}
	s := seen{text: []byte("x")}
	if s.in([]byte("abc")) || len(s.tail) != 0 {
		t.Error("it is not there")
	}
}

func TestCommandLine(t *testing.T) {
	args := []string{"a b", "it's", "", "$HOME", "new\nline"}
	out, err := exec.Command("sh", "-c", "printf '<%s>' "+commandLine(args)).Output()
	if want := "<" + strings.Join(args, "><") + ">"; err != nil || string(out) != want {
		t.Errorf("%q, %v; want %q", out, err, want)
	}
}

// TestOpenRoot: a distribution whose links lead to this machine is refused, and nothing here is changed.
func TestOpenRoot(t *testing.T) {
	dir, here := t.TempDir(), filepath.Join(t.TempDir(), "shadow")
	const locked = "bin:*:1::::::\nroot:!x:1::::::\n"
	shadow := filepath.Join(dir, "etc/shadow")
	testkit.WriteFile(t, shadow, locked, 0o640)
	testkit.WriteFile(t, here, locked, 0o640)
	testkit.Must(t, openRoot(dir))
	if b, err := os.ReadFile(shadow); err != nil || string(b) != "bin:*:1::::::\nroot::1::::::\n" {
		t.Errorf("%q, %v", b, err)
	}
	testkit.Must(t, os.Remove(shadow))
	testkit.Must(t, os.Symlink(here, shadow))
	if err := openRoot(dir); err == nil {
		t.Error("a link to a file of this machine is followed")
	}
	testkit.Must(t, os.Remove(shadow))
	testkit.Must(t, os.Symlink(filepath.Dir(here), filepath.Join(dir, "sbin")))
	if err := openRoot(dir); err == nil {
		t.Error("a link to a directory of this machine is followed")
	}
	if b, err := os.ReadFile(here); err != nil || string(b) != locked {
		t.Errorf("this machine has %q, %v", b, err)
	}
}

// TestVMRoot: machines live in the distribution that they are given, by CFS unless they are told otherwise.
func TestVMRoot(t *testing.T) {
	vmtest.Long(t)
	needRoot(t)
	testkit.Long(t, "it boots machines, which takes a minute")
	if err := vm.Available(vm.BIOS); err != nil {
		t.Skipf("skipped: %v", err)
	}
	vmtest.SkipLater(t)
	kernel, binary, debian := vmtest.CloudKernel(t), vmtest.Binary(t), t.TempDir()
	if out, err := exec.Command("tar", "-C", debian, "-xf", vmtest.DebianRoot(t, "")).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, out)
	}
	for name, c := range map[string]struct {
		flags []string
		want  string
	}{"default": {nil, "fuse.cfs\nnode2\nfuse.cfs\nhello\n"}, "NFS": {[]string{"--nfs"}, "ext4\nnode2\nnfs4\nhello\n"}} {
		t.Run(name, func(t *testing.T) {
			const kind = "findmnt -no FSTYPE /"
			args := slices.Concat([]string{"lab", "run", "--name=" + labName("VMRoot"), "--vm", "--root", debian, "-n", "2",
				"--kernel", kernel.Image, "--modules", kernel.Modules}, c.flags, []string{"--", "sh", "-c",
				kind + "; echo hello >/srv/file; ssi onnode 2 sh -c 'uname -n; " + kind + "; cat /srv/file'"})
			out, err := exec.CommandContext(t.Context(), binary, args...).CombinedOutput()
			if err != nil || !strings.Contains(strings.ReplaceAll(string(out), "\r", ""), c.want) {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
	if _, err := os.Stat(filepath.Join(debian, "srv/file")); err == nil {
		t.Error("the directory was changed")
	}
}

// TestVM: two machines, of which the second is booted by the first. A cut, a
// pause and a power cut are seen, and the machine comes back.
func TestVM(t *testing.T) {
	vmtest.Long(t)
	needRoot(t)
	testkit.Long(t, "it boots machines, which takes a minute")
	if err := vm.Available(vm.BIOS); err != nil {
		t.Skipf("skipped: %v", err)
	}
	if _, err := os.Stat("/bin/busybox"); err != nil {
		t.Skipf("skipped: the machines have no shell: %v", err)
	}
	kernel := vmtest.CloudKernel(t)
	binary := vmtest.Binary(t)
	lab := func(args ...string) *exec.Cmd {
		return exec.CommandContext(t.Context(), binary, append([]string{"lab"}, args...)...)
	}
	name := "--name=" + labName("VM")
	run := func(args ...string) string {
		t.Helper()
		out, err := lab(append([]string{args[0], name}, args[1:]...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("lab %q: %v: %s", args, err, out)
		}
		return string(out)
	}
	t.Cleanup(func() {
		if out, err := exec.Command(binary, "lab", "down", name).CombinedOutput(); err != nil {
			t.Errorf("down: %v: %s", err, out)
		}
	})
	run("up", "--vm", "-n", "2", "--kernel", kernel.Image, "--modules", kernel.Modules)

	// Output and status are the command's.
	cmd := lab("exec", name, "1", "--", "sh", "-c", "echo it\\'s; uname -n; onnode 2 clusternode_num; exit 7")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	var status *exec.ExitError
	if !errors.As(err, &status) || status.ExitCode() != 7 || !strings.Contains(string(out), "it's\nnode1\n2\n") {
		t.Errorf("exec: %q, %v: %s", out, err, stderr.Bytes())
	}

	// A shell that is gone (exit, ^D) is said, and another one takes its place.
	if out, err := lab("exec", name, "2", "--", "sh", "-c", `kill -9 $(cut -d" " -f4 /proc/$PPID/stat)`).CombinedOutput(); err == nil || !strings.Contains(string(out), "console shell exited") {
		t.Errorf("a command that ends its shell: %v: %s", err, out)
	}
	if out := run("exec", "2", "clusternode_num"); !strings.Contains(out, "2") {
		t.Errorf("the command after it: %s", out)
	}

	sees := func(state string) {
		t.Helper()
		testkit.Eventually(t, "node 1 sees node 2 "+state, func() bool {
			return slices.Contains(strings.Fields(run("exec", "1", "clusternode_getstate", "2")), state)
		})
	}
	run("cut", "1", "2")
	if st := run("status"); !strings.Contains(st, "node 1 to node 2: cut") {
		t.Errorf("status: %s", st)
	}
	run("heal")
	run("pause", "2")
	if st := run("status"); !strings.Contains(st, "paused") {
		t.Errorf("status: %s", st)
	}
	run("resume", "2")
	run("crash", "2")
	sees("DOWN")
	run("start", "2")
	sees("UP")
	if logs := run("logs", "2"); !strings.Contains(logs, shellOffer) {
		t.Errorf("logs: %s", logs)
	}
	// So does the first, which has its state on a disk; without it, nobody votes.
	run("crash", "1")
	run("start", "1")
	sees("UP")
	if out := run("exec", "1", "--", "sh", "-c", "onnode 2 clusternode_num; clusternode_getstate 1"); !strings.Contains(out, "2\n") || !strings.Contains(out, "UP") {
		t.Errorf("node 1 after its power was cut: %s", out)
	}
}
