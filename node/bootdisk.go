package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/init/bootdisk"
	"ssi/internal/id"
	"ssi/internal/whole"
	"ssi/netboot/loader"
	"ssi/node/host"
)

// BootDiskRole is the subprocess that copies kernels. Its argument is a kernelOrder, its descriptor 3 the shared root,
// and its output a kernelReport.
const BootDiskRole = "bootdisk"

const (
	sharedRootFD = 3
	sharedRoot   = "/proc/self/fd/3"
	// aptKernels, followed by a node's number, protects the kernels of that node.
	aptKernels = "/etc/apt/apt.conf.d/90ssi-kernels-"
	// maxTail is the number of bytes that are kept of a program's output.
	maxTail = 8 << 10
)

type kernelOrder struct {
	Node     id.Node
	Members  []id.Node
	StateDir string
	Disk     bool // update the boot disk
	Apt      bool // protect this node's kernels from autoremove
	Retry    bool
	Pinned   string // kernel in [netboot]
	Netboot  string // the release that diskless machines get
}

type kernelReport struct {
	Next, Fallback string
	Changed        bool
	Wrong, Todo    string
}

func (r *kernelReport) fail(err error) {
	text := strings.ReplaceAll(strings.ReplaceAll(err.Error(), sharedRoot, ""), "\n", "; ")
	r.Wrong = fmt.Sprintf("cannot update the kernel: %.400s", text)
	r.Todo = "fix the cause and run `ssi kernel --update`"
}

// RunBootDisk implements BootDiskRole.
func RunBootDisk(args []string) int {
	var o kernelOrder
	if err := json.Unmarshal([]byte(args[0]), &o); err != nil || !o.Node.Valid() {
		fmt.Fprintf(os.Stderr, "%s: invalid arguments; this subprocess is started by the system\n", BootDiskRole)
		return 2
	}
	unix.CloseOnExec(sharedRootFD)
	var report kernelReport
	var err error
	running := kernelRelease()
	if o.Disk {
		report, err = updateBootDisk(o, running)
	} else if _, err := os.Stat(sharedRoot + "/lib/modules/" + running + "/kernel"); os.IsNotExist(err) {
		report.Wrong = "cannot load drivers: the shared root has no modules for the running kernel " + running
		report.Todo = "reboot this node, or install linux-image-" + running
	}
	if o.Apt {
		err = errors.Join(err, protectKernels(sharedRoot, o, running, o.Netboot, report.Next, report.Fallback))
	}
	if err != nil {
		report.fail(err)
	}
	if json.NewEncoder(os.Stdout).Encode(report) != nil {
		return 1
	}
	return 0
}

func updateBootDisk(o kernelOrder, running string) (report kernelReport, err error) {
	disk := bootdisk.Disk{Root: "/", Shared: sharedRoot, StateDir: o.StateDir, Running: running, Run: runBootTool,
		Pinned: strings.TrimPrefix(o.Pinned, "/boot/vmlinuz-"), Loaders: []string{loader.ShimPath, loader.GRUBPath}}
	report.Changed, err = disk.Update(context.Background(), o.Retry)
	r, unread := bootdisk.Read(o.StateDir)
	if report.Next, report.Fallback = r.Next, r.Fallback; r.Failed != "" {
		report.Wrong = fmt.Sprintf("kernel %s did not start, so this machine has returned to %s", r.Failed, r.Next)
		report.Todo = "check its console; `ssi kernel --retry` tries it again at the next boot"
	}
	if err != nil {
		return report, err
	}
	if report.Changed {
		host.Log(BootDiskRole, "info").Info("updated the boot disk", "next", r.Next, "fallback", r.Fallback)
	}
	return report, unread
}

// runBootTool runs a program of the boot disk. Its error has the program's last lines.
func runBootTool(ctx context.Context, lock *os.File, program string, args ...string) error {
	var out tail
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C"}
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles, cmd.WaitDelay = "/", &out, &out, []*os.File{lock}, time.Second
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		lines := bytes.Split(bytes.TrimSpace(out), []byte("\n"))
		return fmt.Errorf("%s: %w: %s", program, err, bytes.Join(lines[max(0, len(lines)-3):], []byte("; ")))
	}
	return nil
}

// protectKernels keeps `apt autoremove` from removing the modules of kernels, and ends that for former nodes.
func protectKernels(root string, o kernelOrder, releases ...string) error {
	path, text := fmt.Sprintf("%s%s%d", root, aptKernels, o.Node), bootdisk.KeepInstalled(releases...)
	if _, err := os.Stat(filepath.Dir(path)); os.IsNotExist(err) {
		return nil
	}
	all, _ := filepath.Glob(root + aptKernels + "*") // the pattern is valid
	for _, other := range all {
		if other != path && !slices.ContainsFunc(o.Members, func(n id.Node) bool {
			return other == fmt.Sprintf("%s%s%d", root, aptKernels, n)
		}) {
			_ = os.Remove(other) // or by another node
		}
	}
	if old, _ := os.ReadFile(path); string(old) == text {
		return nil
	}
	return whole.Write(path, 0o644, []byte(text))
}

// tail keeps the last maxTail bytes written to it.
type tail []byte

func (t *tail) Write(b []byte) (int, error) {
	*t = append(*t, b...)
	*t = (*t)[max(0, len(*t)-maxTail):]
	return len(b), nil
}
