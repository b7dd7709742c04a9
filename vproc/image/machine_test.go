package image

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
	"ssi/vproc/window"
)

const (
	stepEnv   = "SSI_TEST_STEP"
	vector    = "/bin/vector"
	imageSlot = 16 << 20 // the disk has one for the image of each step
)

func inside() vmtest.Inside {
	return vmtest.Inside{Test: "TestMachineProcessors", Modules: []string{"virtio_pci", "virtio_blk"}, Env: "SSI_TEST_CPUS"}
}

func TestMain(m *testing.M) {
	inside().Main(m, insideOtherKernel(), insideFor("TestMachinePorts"), insideFor("TestMachineUring"))
}

// TestMachineProcessors boots one kernel on several processors, and passes checkpoints between them on a disk.
func TestMachineProcessors(t *testing.T) {
	if os.Getenv(inside().Env) != "" {
		runProcessorStep(t)
		return
	}
	dir := t.TempDir()
	disk := testkit.WriteFile(t, dir+"/disk", "", 0o600)
	testkit.Must(t, os.Truncate(disk, 2*imageSlot))
	if out, err := exec.Command(testkit.Program(t, "gcc"), "-O1", "-Wl,-z,lazy", "-o", dir+"/vector", "testdata/vector.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	// The older processor has a smaller XSAVE area and another vDSO.
	for _, step := range [][2]string{{"older", "max,-mpx,-pku,-rdtscp,-clwb"}, {"newer", "max"}, {"lacking", "max,-clwb"}} {
		test := inside()
		test.Equip = func(_ *vmtest.Net, s *vm.Spec) {
			s.CPU, s.Disks = step[1], []vm.Disk{{Path: disk}}
			s.Append += " " + stepEnv + "=" + step[0]
		}
		if !t.Run(step[0], func(t *testing.T) {
			test.Run(t, func(binary, tree string, modules []string, image string) error {
				_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true,
					Programs: []initramfs.Program{{Source: dir + "/vector", Path: vector}}}, image)
				return err
			})
		}) {
			return
		}
	}
}

func runProcessorStep(t *testing.T) {
	testkit.Eventually(t, "the disk", func() bool { return unix.Access("/dev/vda", unix.W_OK) == nil })
	disk, err := os.OpenFile("/dev/vda", os.O_RDWR, 0)
	testkit.Must(t, err)
	defer disk.Close()
	switch os.Getenv(stepEnv) {
	case "older":
		saveVector(t, io.NewOffsetWriter(disk, 0))
	case "newer":
		if status, err := restartVector(t, io.NewSectionReader(disk, 0, imageSlot)); err != nil || status != 0 {
			t.Errorf("restart: %v, with wait status %#x", err, status)
		}
		saveVector(t, io.NewOffsetWriter(disk, imageSlot))
	default:
		if _, err := restartVector(t, io.NewSectionReader(disk, imageSlot, imageSlot)); err == nil || !strings.Contains(err.Error(), "lacks clwb") {
			t.Errorf("restart: %v, want a refusal", err)
		}
	}
	testkit.Must(t, disk.Sync())
}

func saveVector(t *testing.T, to io.Writer) {
	testkit.Must(t, window.SetLast(5000)) // free in the next machine
	cmd := exec.Command(vector)
	in, err := cmd.StdinPipe()
	testkit.Must(t, err)
	defer in.Close()
	out, err := cmd.StdoutPipe()
	testkit.Must(t, err)
	testkit.Must(t, cmd.Start())
	_, err = bufio.NewReader(out).ReadString('\n')
	testkit.Must(t, err)
	testkit.Eventually(t, "it reads", func() bool {
		call, _ := os.ReadFile(pathOf(cmd.Process.Pid, "syscall"))
		return strings.HasPrefix(string(call), "0 ")
	})
	testkit.Must(t, Checkpoint(t.Context(), cmd.Process.Pid, true, func(s *Snapshot) error { return s.Save(to) }))
	_ = cmd.Wait()
}

func restartVector(t *testing.T, from io.Reader) (status unix.WaitStatus, err error) {
	image, err := ReadHead(from)
	testkit.Must(t, err)
	in, err := os.Open(testkit.WriteFile(t, t.TempDir()+"/in", "x", 0o600))
	testkit.Must(t, err)
	defer in.Close()
	if err = Restart(t.Context(), image, [3]int{int(in.Fd()), 1, 2}, nil); err == nil {
		_, err = unix.Wait4(image.Process.PID(), &status, 0, nil)
	}
	return status, err
}
