package vmtest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/kmod"
	"ssi/internal/vm"
)

// Inside is a test that runs in a machine, which has kernel modules that few computers have. Its init is the test
// binary of the package.
type Inside struct {
	Test    string   // the name of the function
	Modules []string // that it needs
	Env     string   // a variable that is set there
	// Equip, if set, adds devices to the machine. It may start one more machine.
	Equip func(*Net, *vm.Spec)
}

// insideEnv names the test on the kernel's command line, which passes it to init.
const insideEnv = "SSI_TEST_INSIDE"

// Main is the TestMain of the package. others are its further tests of this kind.
func (i Inside) Main(m *testing.M, others ...Inside) {
	if os.Getpid() != 1 || os.Args[0] != "/init" {
		os.Exit(m.Run())
	}
	for _, other := range others {
		if other.Test == os.Getenv(insideEnv) {
			i = other
		}
	}
	status, err := i.init()
	fmt.Printf("INIT: the tests ended with status %d, %v\n", status, err)
	unix.Sync()
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
}

// init runs the test and returns the exit status.
func (i Inside) init() (int, error) {
	for dir, kind := range map[string]string{"/proc": "proc", "/sys": "sysfs", "/dev": "devtmpfs", "/tmp": "tmpfs"} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return 0, err
		}
		if err := unix.Mount(kind, dir, kind, 0, ""); err != nil && !errors.Is(err, unix.EBUSY) {
			return 0, fmt.Errorf("mount %s: %w", dir, err)
		}
	}
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return 0, err
	}
	index, err := kmod.Open(filepath.Join("/lib/modules", unix.ByteSliceToString(u.Release[:])))
	if err != nil {
		return 0, err
	}
	loader := kmod.NewLoader(index, kmod.NewRules(), kmod.NewSystem("/sys"))
	for _, name := range i.Modules {
		if _, err := loader.Load(name); err != nil {
			return 0, err
		}
	}
	tests := exec.Command("/proc/self/exe", "-test.run=^"+i.Test+"$", "-test.v")
	tests.Env = append(os.Environ(), i.Env+"=1") // with the variables of the kernel's command line
	tests.Stdout, tests.Stderr = os.Stdout, os.Stdout
	err = tests.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode(), nil
	}
	return 0, err
}

// Run builds the test binary and runs the test in a machine. initramfs makes an image that starts a binary and has the
// modules, those of tree: netboot/initramfs, whose tests use this package.
func (i Inside) Run(t *testing.T, initramfs func(binary, tree string, modules []string, image string) error) {
	t.Helper()
	machines := 1
	if i.Equip != nil {
		machines++
	}
	n := New(t, machines)
	kernel := CloudKernel(t)
	dir := t.TempDir()
	binary, image := filepath.Join(dir, "inside.test"), filepath.Join(dir, "initrd")
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-trimpath", "-ldflags", "-s -w", "-o", binary, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH=amd64", "GOFLAGS=")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the tests: %v\n%s", err, out)
	}
	if err := initramfs(binary, kernel.Modules, i.Modules, image); err != nil {
		t.Fatal(err)
	}
	spec := vm.Spec{Name: "inside", Kernel: kernel.ELF, Initrd: image,
		Append: "console=ttyS0 panic=-1 quiet loglevel=4 " + insideEnv + "=" + i.Test}
	if i.Equip != nil {
		i.Equip(n, &spec)
	}
	m := n.Machine(spec)
	m.Start()
	end := m.Say(`(?s)(.*)INIT: the tests ended with (.*?)\n`)
	// One that is skipped or not found succeeds, too.
	if end[2] != "status 0, <nil>" || !regexp.MustCompile(`(?m)^\s*--- PASS: `+i.Test+` `).MatchString(end[1]) {
		t.Errorf("the test in the machine ended with %s:\n%s", end[2], end[1])
	}
	m.Off()
}
