package image

import (
	"bufio"
	"bytes"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// otherKernel makes an image look like one from another kernel. The process's vDSO is then replaced as usual.
func otherKernel(p *Process) { p.Machine.Vdso, p.Machine.VdsoId = nil, nil }

func TestChangeOfKernel(t *testing.T) {
	s := startSubject(t, compile(t, "clocks"))
	if v := s.move(otherKernel); v >= 5 {
		t.Errorf("an ordinary process has an image of version %d", v)
	}
	count := func() int {
		areas, err := areasOf(s.pid, "maps")
		testkit.Must(t, err)
		return len(areas)
	}
	before := count()
	for _, change := range []func(*Process){otherKernel, nil, otherKernel, otherKernel, nil, otherKernel} {
		_, err := s.save() // after which the sleeping thread continues in the detour
		testkit.Must(t, err)
		if v := s.move(change); v < 5 {
			t.Errorf("readers of version %d would lose the link to the copy", v)
		}
	}
	if after := count(); after > before {
		t.Errorf("the process had %d mappings, and now has %d", before, after)
	}
}

func TestChangeOfKernelBeneathHandler(t *testing.T) {
	s := startSubject(t, compile(t, "clocks"))
	for range 2 { // without and with a copy
		s.do("hold")
		image, err := s.save()
		testkit.Must(t, err)
		wantRefusal(t, s.restart(image, otherKernel), "is in a call of the vDSO")
		testkit.Must(t, s.restart(image, nil))
		s.do("")
		s.move(otherKernel)
	}
}

func TestChangeOfKernelForRuntimes(t *testing.T) {
	needAMD64(t)
	testkit.NeedRoot(t, "it restores a process")
	dir := testkit.Dir(t)
	for name, argv := range map[string][]string{
		"Go": {os.Args[0], "-test.run=^TestGoSubject$", "subject"},
		"Python": {"/usr/bin/python3", "-c", `import os, sys, time
for line in sys.stdin: print("ok" if time.time() > 1e9 and time.process_time() > 0 and os.urandom(1) else "", flush=True)`},
		"Java": {"/usr/bin/java", "-Xmx32m", "-XX:TieredStopAtLevel=1", testkit.WriteFile(t, dir+"/S.java", `class S {
public static void main(String[] a) throws Exception {
	while (System.in.read() > 0) { long t = System.nanoTime(); Thread.sleep(1);
		System.out.print(System.nanoTime() > t && System.currentTimeMillis() > 1e12 ? "ok\n" : "\n"); } } }`, 0o644)},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := os.Stat(argv[0]); err != nil {
				t.Skipf("skipped: %v", err)
			}
			s := startSubject(t, argv...)
			s.move(otherKernel)
			s.move(otherKernel)
		})
	}
}

// TestGoSubject is the Go program of TestChangeOfKernelForRuntimes.
func TestGoSubject(t *testing.T) {
	if os.Args[len(os.Args)-1] != "subject" {
		return
	}
	go func() { // it ends with the process
		for last := time.Now(); time.Since(last) >= 0 && last.Year() > 2000; {
			last = time.Now()
		}
		os.Exit(1)
	}()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		runtime.GC()
		_, _ = os.Stdout.WriteString("ok\n")
	}
}

func TestUnusableVdso(t *testing.T) {
	needAMD64(t)
	text := plainHost(t).vdso
	for reason, bad := range map[string][]byte{
		"lacks the function getcpu": bytes.ReplaceAll(text, []byte("getcpu"), []byte("getgpu")),
		"EOF":                       text[:100],
	} {
		_, err := copyOfVdso(bad)
		wantRefusal(t, err, reason)
	}
	if bytes.Contains(text, []byte("getrandom")) {
		_, err := copyOfVdso(bytes.ReplaceAll(text, []byte("getrandom"), []byte("getfuture")))
		wantRefusal(t, err, "does not know its function getfuture")
	}
}

func insideOtherKernel() vmtest.Inside {
	test := inside()
	test.Test = "TestMachineKernels"
	return test
}

// TestMachineKernels passes a process from Debian's kernel to that of this machine, and back.
func TestMachineKernels(t *testing.T) {
	if os.Getenv(inside().Env) != "" {
		runKernelStep(t)
		return
	}
	vmtest.Long(t)
	program := compile(t, "clocks", "-static")
	path := testkit.WriteFile(t, t.TempDir()+"/disk", "", 0o600)
	testkit.Must(t, os.Truncate(path, imageSlot))
	boot := func(step string) {
		test := insideOtherKernel()
		test.Equip = func(_ *vmtest.Net, s *vm.Spec) {
			s.CPU, s.Disks = "Nehalem", []vm.Disk{{Path: path}}
			s.Append += " " + stepEnv + "=" + step
		}
		if !t.Run(step, func(t *testing.T) {
			test.Run(t, func(binary, tree string, modules []string, image string) error {
				_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true,
					Programs: []initramfs.Program{{Source: program, Path: "/bin/clocks"}}}, image)
				return err
			})
		}) {
			t.FailNow()
		}
	}
	boot("start")
	continueFrom(t, path)
	boot("return")
}

func runKernelStep(t *testing.T) {
	const disk = "/dev/vda"
	testkit.Eventually(t, "the disk", func() bool { return unix.Access(disk, unix.W_OK) == nil })
	if os.Getenv(stepEnv) == "return" {
		continueFrom(t, disk)
		return
	}
	s := startSubject(t, "/bin/clocks")
	testkit.Must(t, os.Remove("/bin/clocks")) // so that the image includes it
	saveTo(s, disk)
}

// continueFrom restarts the process on a disk, and saves it there again.
func continueFrom(t *testing.T, disk string) {
	image, err := os.ReadFile(disk)
	testkit.Must(t, err)
	s := newSubject(t)
	testkit.Must(t, s.restart(image, func(p *Process) {
		here := plainHost(t).machine
		t.Logf("from Linux %s to %s", p.Machine.Kernel, here.Kernel)
		// The program has started on the emulated processor, and uses nothing that it lacks.
		p.Machine.Features, p.Machine.Instructions, p.Limits = nil, nil, nil
		p.Credentials.Permitted, p.Credentials.Effective = 0, 0
		for _, thread := range p.Threads {
			if thread.Tid = freePID(t); here.Xsave.Size == legacySize {
				thread.Xstate, p.Machine.Xsave = thread.Xstate[:legacySize], here.Xsave
			}
		}
	}))
	s.do("")
	s.move(nil)
	saveTo(s, disk)
}

func saveTo(s *subject, disk string) {
	image, err := s.save()
	testkit.Must(s.T, err)
	s.end()
	f, err := os.OpenFile(disk, os.O_WRONLY|os.O_SYNC, 0)
	testkit.Must(s.T, err)
	_, err = f.Write(image)
	testkit.Must(s.T, errors.Join(err, f.Close()))
}

func freePID(t *testing.T) int32 {
	donor := exec.Command("/proc/self/exe", "-test.run=^$")
	testkit.Must(t, donor.Start())
	_, _ = donor.Process.Kill(), donor.Wait()
	return int32(donor.Process.Pid)
}
