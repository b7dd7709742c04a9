package fuse

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"ssi/internal/kmod"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"

	"github.com/u-root/u-root/pkg/cpio"
	"golang.org/x/sys/unix"
)

// shout is the number of a command that says nothing about what it reads and writes: a structure with the address and the
// length of a text, which it makes upper case.
const shout = 0x5401

// serveDevice serves a device that has what was written last to be read, once.
func serveDevice(conn *Conn) error {
	var mu sync.Mutex
	var text []byte
	var wait *Request // a Read that waits
	var key uint64    // of who polls
	return conn.Serve(1, 4, func(r *Request) {
		mu.Lock()
		defer mu.Unlock()
		switch r.Op {
		case Open:
			r.Opened(Opened{Handle: 5, How: OpenDirect | OpenStream})
		case Write:
			text = bytes.Clone(r.Input)
			r.Count(uint64(len(text)))
			if wait != nil {
				wait.Data(text)
				wait, text = nil, nil
			}
			_ = conn.Wake(key)
		case Read:
			if len(text) > 0 {
				r.Data(text)
				text = nil
				return
			}
			wait = r
			ctx := r.Context(context.Background())
			go func() {
				<-ctx.Done()
				r.Error(unix.EINTR) // nothing, if it was answered
			}()
			fmt.Println("waits")
		case Poll:
			if len(text) > 0 {
				r.Events(unix.POLLIN)
				return
			}
			r.Events(0)
			if in := r.PollIn(); in.Wait {
				key = in.Key
				fmt.Println("polls")
			}
		case Ioctl:
			in := r.IoctlIn()
			whole := Area{in.Arg, 16}
			if in.Command != shout {
				r.Error(unix.ENOTTY)
				return
			}
			if in.In < 16 {
				r.Again([]Area{whole}, nil)
				return
			}
			f := fields(r.Input)
			behind := Area{f.u64(), f.u64()}
			if in.In == 16 {
				r.Again([]Area{whole, behind}, []Area{behind})
				return
			}
			r.Result(int32(behind.Length), bytes.ToUpper(r.Input[16:]))
		default:
			r.Error(0)
		}
	})
}

// A character device does all that files of devices do, and goes on when its server is killed.
func TestDevice(t *testing.T) {
	if _, err := os.Stat("/dev/cuse"); errors.Is(err, fs.ErrNotExist) {
		t.Skip("no /dev/cuse: the kernel has no CUSE, or its module is not loaded; TestDeviceVM has it")
	}
	device := Device{Name: "ssi!test", Major: 500, Minor: 7, Unrestricted: true}
	conn, err := MakeDevice(device, Terms{MaxWrite: 128 << 10})
	testkit.Must(t, err)
	defer conn.Close()
	if _, err := MakeDevice(device, Terms{}); !errors.Is(err, unix.EINVAL) {
		t.Errorf("a second one with the same name: %v", err)
	}
	first := start(t, "device ", conn)
	const path = "/dev/ssi/test"
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil || st.Rdev != unix.Mkdev(500, 7) {
		t.Fatalf("the device is %#x, %v", st.Rdev, err)
	}
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0) // a server that has it open cannot end
	testkit.Must(t, err)
	file := os.NewFile(uintptr(fd), path)
	defer file.Close()
	say := func(text string) {
		t.Helper()
		if n, err := unix.Write(fd, []byte(text)); n != len(text) || err != nil {
			t.Errorf("write %d, %v", n, err)
		}
	}
	hear := func(text string) {
		t.Helper()
		b := make([]byte, len(text)+1)
		if n, err := unix.Read(fd, b); err != nil || string(b[:n]) != text {
			t.Errorf("read %d bytes, %v, want %d", n, err, len(text))
		}
	}
	long := strings.Repeat("long", 25<<10) // less than MaxWrite: else another read follows, and waits
	say(long)
	hear(long)

	text := []byte("quiet")
	arg := u64s(uint64(uintptr(unsafe.Pointer(&text[0]))), uint64(len(text)))
	n, err := sys.Ioctl(fd, shout, arg)
	if runtime.KeepAlive(text); n != 5 || err != nil || string(text) != "QUIET" {
		t.Errorf("ioctl %d, %v: %s", n, err, text)
	}
	if _, err := sys.Ioctl(fd, shout+1, arg); !errors.Is(err, unix.ENOTTY) {
		t.Errorf("an unknown command: %v", err)
	}

	events := make(chan int16, 1)
	go func() {
		p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		_, _ = unix.Poll(p, int(testkit.Patience.Milliseconds()))
		events <- p[0].Revents
	}()
	first.says(t, "polls")
	say("for who polls")
	if e := testkit.Receive(t, "poll", events); e != unix.POLLIN {
		t.Errorf("poll tells %#x", e)
	}
	hear("for who polls")

	reader := exec.Command("/proc/self/exe")
	reader.Env = append(os.Environ(), serverEnv+"=reader", termsEnv+"={}")
	reader.ExtraFiles = []*os.File{file}
	testkit.Must(t, reader.Start())
	first.says(t, "waits")
	testkit.Must(t, reader.Process.Kill())
	_ = reader.Wait() // it ends: the server was told

	first.kill()
	start(t, "device ", conn)
	say("after a death")
	hear("after a death")
}

const machineEnv = "SSI_FUSE_TEST_MACHINE"

// machine is process 1 of a virtual machine: it runs tests of this package.
func machine() int {
	fail := func(what string, err error) int {
		fmt.Println("MACHINE FAILED:", what, err)
		return 1
	}
	for dir, kind := range map[string]string{"/proc": "proc", "/sys": "sysfs", "/dev": "devtmpfs", "/tmp": "tmpfs"} {
		_ = os.MkdirAll(dir, 0o755)
		if err := unix.Mount(kind, dir, kind, 0, ""); err != nil && !errors.Is(err, unix.EBUSY) {
			return fail("mount "+dir, err)
		}
	}
	modules, _ := filepath.Glob("/modules/*.ko") // sorted
	for _, m := range modules {
		b, err := os.ReadFile(m)
		if err == nil {
			err = unix.InitModule(b, "")
		}
		if err != nil {
			return fail("load "+m, err)
		}
	}
	cmd := exec.Command("/proc/self/exe", "-test.v", "-test.timeout=2m", "-test.run=^(TestDevice|TestCalls|TestTerms|TestPassthrough|TestNotify.*)$")
	cmd.Env = []string{"PATH=/bin"}
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stdout
	if err := cmd.Run(); err != nil {
		return fail("the tests", err)
	}
	fmt.Println("MACHINE PASSED")
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	return 0
}

// Debian's kernel has CUSE, and is older than that of most who work on ssi.
func TestDeviceVM(t *testing.T) {
	testkit.Rotate(t)
	testkit.Long(t, "it boots a machine")
	n := vmtest.New(t, 1)
	k := vmtest.CloudKernel(t)
	tests := filepath.Join(t.TempDir(), "tests")
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-ldflags", "-s -w", "-o", tests, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH=amd64") // static
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the tests: %v\n%s", err, out)
	}
	program, err := os.ReadFile(tests)
	testkit.Must(t, err)
	records := []cpio.Record{
		cpio.Directory("dev", 0o755), cpio.CharDev("dev/console", 0o600, 5, 1), cpio.Directory("modules", 0o755), cpio.StaticFile("init", string(program), 0o755),
	}
	for i, m := range []string{"fuse", "cuse"} {
		found, _ := filepath.Glob(filepath.Join(k.Modules, "kernel/fs/fuse", m+".ko*"))
		if len(found) == 0 {
			continue // built in
		}
		b, err := kmod.ReadFile(found[0])
		testkit.Must(t, err)
		records = append(records, cpio.StaticFile(fmt.Sprintf("modules/%d-%s.ko", i, m), string(b), 0o644))
	}
	initrd, err := os.Create(filepath.Join(t.TempDir(), "initrd"))
	testkit.Must(t, err)
	w := cpio.Newc.Writer(initrd)
	testkit.Must(t, cpio.WriteRecords(w, records))
	testkit.Must(t, cpio.WriteTrailer(w))
	testkit.Must(t, initrd.Close())
	m := n.Machine(vm.Spec{
		Name: "n1", Kernel: k.ELF, Initrd: initrd.Name(), Memory: 1024, Append: "console=ttyS0 panic=-1 quiet loglevel=4 " + machineEnv + "=1",
	})
	m.Start()
	said := m.Say(`(?s)(.*)MACHINE (PASSED|FAILED)`)
	t.Log(said[1])
	if said[2] != "PASSED" || !strings.Contains(said[1], "--- PASS: TestDevice ") {
		t.Error("the tests in the machine failed")
	}
	m.Off()
}
