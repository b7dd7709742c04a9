package cfstest_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// insideEnv names a variable that keeps the machine to some tests, such as Test(Storm|Faults). It reaches its init by
// the kernel's command line.
const insideEnv = "SSI_TEST_CFS_INSIDE"

// insidePatience limits one test or subtest in the machine. A cluster there detects its own hangs earlier.
const insidePatience = 20 * time.Minute

func allInside() vmtest.Inside {
	return vmtest.Inside{Test: cmp.Or(os.Getenv(insideEnv), "Test.*"), Modules: []string{"fuse", "loop", "ext4", "quota_v2",
		"nfsd", "nfsv4"}, Env: "SSI_TEST_IN_MACHINE"}
}

func TestMain(m *testing.M) {
	if os.Args[0] != "/init" {
		cfstest.Enter()
	}
	if os.Getenv(allInside().Env) != "" {
		os.Setenv("PATH", "/bin:/usr/bin")
		os.Setenv(cfstest.PatienceEnv, "5m") // the processor is emulated
		if err := errors.Join(netlink.LinkSetUp(&netlink.Device{Name: "lo"}),
			os.WriteFile("/proc/sys/fs/protected_hardlinks", []byte("1"), 0)); err != nil {
			fmt.Println("set up the machine:", err)
			os.Exit(1)
		}
	}
	allInside().Main(m)
}

// The tests of the package pass with the kernel that machines boot, too. They need more memory than vmtest.Inside
// gives.
func TestMachineKernel(t *testing.T) {
	if os.Getenv(allInside().Env) != "" {
		t.Skip("skipped: this is the machine")
	}
	vmtest.Long(t)
	m, kernel := startInside(t, allInside().Test, 2048, "")
	for passed, output := false, ""; ; {
		ctx, cancel := context.WithTimeout(t.Context(), insidePatience)
		said, err := m.Expect(ctx, `(?sm)(.*?)^(=== RUN .*?|--- \w+: (?:Test|Fuzz).*?|INIT: the tests ended with .*?)\r?\n`)
		cancel()
		testkit.Must(t, err)
		if output += said[0]; strings.HasPrefix(said[2], "=== RUN") {
			continue
		}
		for line := range strings.Lines(output) {
			if strings.Contains(line, "skipped: ") {
				t.Log(strings.TrimSpace(line))
			}
		}
		switch t.Log(said[2]); {
		case strings.HasPrefix(said[2], "--- PASS"):
			passed = true
		case strings.HasPrefix(said[2], "--- FAIL"):
			t.Error(output)
		case strings.HasPrefix(said[2], "INIT"):
			if !strings.HasSuffix(said[2], "status 0, <nil>") || !passed {
				t.Errorf("on %s not all has passed:\n%s", kernel.Version, output)
			}
			m.Off()
			return
		}
		output = ""
	}
}

// startInside starts a machine with so many MiB that runs tests of this package. It has some programs, and these.
func startInside(t *testing.T, tests string, memory int, programs string) (*vmtest.Machine, vmtest.Kernel) {
	n, kernel, dir := vmtest.New(t, 1), vmtest.CloudKernel(t), t.TempDir()
	config := initramfs.Config{Binary: filepath.Join(dir, "inside.test"), Tree: kernel.Modules,
		Modules: allInside().Modules, Plain: true}
	for name := range strings.FieldsSeq("mkfs.ext4 sh chmod dd fallocate find grep head ln ls mkdir mkfifo mv rm rmdir " +
		"sort sync touch truncate cat flock true sleep setsid " + programs) {
		config.Programs = append(config.Programs, initramfs.Program{Source: testkit.Program(t, name), Path: "/bin/" + name})
	}
	addPython(t, &config)
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-trimpath", "-ldflags=-s", "-o", config.Binary, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH=amd64", "GOFLAGS=")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the tests: %v\n%s", err, out)
	}
	_, err := initramfs.Build(t.Context(), config, filepath.Join(dir, "initrd"))
	testkit.Must(t, err)
	m := n.Machine(vm.Spec{Name: "inside", Memory: memory, Kernel: kernel.ELF, Initrd: filepath.Join(dir, "initrd"),
		Append: "console=ttyS0 panic=-1 quiet loglevel=4 " + insideEnv + "=" + tests})
	m.Start()
	return m, kernel
}

// addPython adds the interpreter that the lock and lease tests use, and the modules that they import.
func addPython(t *testing.T, config *initramfs.Config) {
	python := testkit.Program(t, "/usr/bin/python3")
	out, err := exec.Command(python, "-ISc", `import errno, fcntl, mmap, os, signal, struct, subprocess, sys, threading
print(*{getattr(m, "__file__", "") for m in sys.modules.values()})`).Output()
	testkit.Must(t, err)
	config.Programs = append(config.Programs, initramfs.Program{Source: python})
	for path := range strings.FieldsSeq(string(out)) {
		config.Files = append(config.Files, initramfs.File{Source: path, Path: path})
	}
}
