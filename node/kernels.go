package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs"
	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/init/boot"
	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/netboot"
	"ssi/vproc/ptrace"
)

const (
	// kernelInterval is how often a node looks for a new kernel without being asked.
	kernelInterval = 10 * time.Minute
	// kernelTime limits one run of BootDiskRole.
	kernelTime = 30 * time.Minute
)

// kernels makes a machine that uses a shared root follow the kernels in it. A subprocess reads that root, so that an
// unresponsive server cannot block the daemon.
type kernels struct {
	*assembly
	inView  func(context.Context, func() error) error
	netboot *netboot.Service
	disk    bool // the machine boots from a disk that is not the users' root
	memory  bool // it is diskless
	wake    chan struct{}

	stateMu sync.Mutex // a leaf lock
	due     api.KernelParams
	busy    bool
	last    kernelReport
}

func (a *assembly) addKernels(local *api.Server, inView func(context.Context, func() error) error,
	service *netboot.Service) *kernels {
	k := &kernels{assembly: a, inView: inView, netboot: service, wake: make(chan struct{}, 1)}
	k.memory = a.machine != nil && boot.InMemory()
	k.disk = a.machine != nil && !k.memory && cfs.Takes(a.cfg.Root)
	t := a.cluster.Transport()
	t.Handle(api.MethodKernelStatus, ics.JSON(k.answer))
	local.Handle(api.MethodKernelStatus, api.Limited(true, api.Answers(
		func(ctx context.Context, p api.KernelParams) (api.KernelStatus, error) {
			return ics.CallJSON[api.KernelStatus](ctx, t, p.Node, api.MethodKernelStatus, p)
		})))
	a.add(Part{Name: "kernel", Status: k.info, Run: func(ctx context.Context) error {
		if k.disk || k.memory {
			k.run(ctx)
		}
		<-ctx.Done()
		return nil
	}})
	return k
}

func (k *kernels) answer(_ context.Context, p api.KernelParams) (api.KernelStatus, error) {
	if p.Retry {
		k.netboot.Retry()
	}
	_, rooted := cfs.Rooted()
	k.stateMu.Lock()
	defer k.stateMu.Unlock()
	if p.Update && rooted && (k.disk || k.memory) {
		k.due.Update, k.due.Retry = true, k.due.Retry || p.Retry
		select {
		case k.wake <- struct{}{}:
		default: // it is awake
		}
	}
	s := api.KernelStatus{Running: kernelRelease(), Next: k.last.Next, Fallback: k.last.Fallback, Diskless: k.memory,
		Busy: k.busy || k.due.Update, Error: k.last.Wrong}
	if k.memory {
		s.Next = k.netboot.Release()
	}
	return s, nil
}

func (k *kernels) info() api.PartInfo {
	k.stateMu.Lock()
	defer k.stateMu.Unlock()
	info := api.PartInfo{Wrong: k.last.Wrong, Todo: k.last.Todo}
	if k.last.Next != "" && k.last.Next != kernelRelease() {
		info.Does = "starts kernel " + k.last.Next + " at its next boot"
	}
	return info
}

// run updates the machine once it has the shared root, on request, and every kernelInterval.
func (k *kernels) run(ctx context.Context) {
	for range retry.Until(ctx, time.Second, 5*time.Second) {
		if _, rooted := cfs.Rooted(); rooted {
			break
		}
	}
	for refresh := false; ctx.Err() == nil; {
		k.stateMu.Lock()
		due := k.due
		k.due, k.busy = api.KernelParams{}, true
		k.stateMu.Unlock()

		report, err := k.update(ctx, due.Retry)
		if err != nil {
			report.fail(err)
		}
		if refresh = refresh || report.Changed || due.Update; refresh && k.disk {
			err = k.refresh(ctx, report.Next)
			if refresh = err != nil; refresh && report.Wrong == "" {
				report.fail(fmt.Errorf("network boot files: %w", err))
			}
		}
		if report.Wrong != "" && ctx.Err() == nil {
			k.log.Warn("the kernel needs attention", "op", "kernel", "err", report.Wrong)
		}

		k.stateMu.Lock()
		k.busy, k.last = false, report
		k.stateMu.Unlock()
		select {
		case <-ctx.Done():
		case <-k.wake:
		case <-time.After(kernelInterval):
		}
	}
}

// refresh brings the network boot files up to date, if this node builds them.
func (k *kernels) refresh(ctx context.Context, next string) error {
	release, err := k.netboot.Refresh(ctx)
	if c := k.cfg.Netboot; err == nil && release != "" && next != "" && release != next && c.Kernel+c.Modules == "" {
		err = fmt.Errorf("they cannot be built for kernel %s; the log of bootfiles says why", next)
	}
	return err
}

// update runs BootDiskRole, if there is work for it.
func (k *kernels) update(ctx context.Context, retry bool) (report kernelReport, err error) {
	order := kernelOrder{Node: k.cluster.Self(), StateDir: k.cfg.StateDir, Disk: k.disk, Retry: retry,
		Pinned: k.cfg.Netboot.Kernel, Netboot: k.netboot.Release(), Apt: cfs.OnStorage(k.cluster.Registry().Stale())}
	if !order.Disk && !order.Apt {
		return report, nil
	}
	for _, n := range k.cluster.Members().Load().Nodes {
		if n.State != member.NeverUp {
			order.Members = append(order.Members, n.Node)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, kernelTime)
	defer cancel()
	var root *os.File
	if err := k.inView(ctx, func() (err error) { root, err = ptrace.OwnRoot(); return err }); err != nil {
		return report, fmt.Errorf("open the shared root: %w", err)
	}
	defer func() { _ = root.Close() }()
	text, _ := json.Marshal(order) // plain data
	var out tail
	cmd := exec.CommandContext(ctx, "/proc/self/exe", BootDiskRole, string(text))
	cmd.Args[0] = "ssi"
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = &out, os.Stderr, []*os.File{root}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) } // with its hooks
	cmd.WaitDelay = time.Second
	if err := sys.RunOrdinary(cmd); err != nil {
		return report, fmt.Errorf("ssi %s: %w", BootDiskRole, errors.Join(err, ctx.Err()))
	}
	return report, json.Unmarshal(out, &report)
}

func kernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // it fails for a bad address only
	return unix.ByteSliceToString(u.Release[:])
}
