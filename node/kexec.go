package node

import (
	"context"
	"os"
	"time"

	"ssi/init/boot"
	"ssi/init/bootdisk"
	"ssi/internal/retry"
	"ssi/node/host"
)

// downloadTime limits the attempts to get a kernel from the boot server, which may just have moved.
const downloadTime = time.Minute

// prepareKexec loads the kernel that the machine would boot next, unless one is loaded already. It reports whether the
// machine can reboot by kexec.
func (k *kernels) prepareKexec(ctx context.Context) bool {
	if k.machine == nil {
		return false
	} else if boot.KernelLoaded() {
		return true
	}
	err := k.loadNext(ctx)
	if err != nil {
		k.log.Warn("rebooting through the firmware", "op", "kexec", "err", err)
	}
	return err == nil
}

func (k *kernels) loadNext(ctx context.Context) error {
	params := host.KernelParams()
	if host.BootedFrom(params) == "" {
		e, err := bootdisk.NextBoot("/")
		if err != nil {
			return err
		}
		return boot.LoadKernel(e.Kernel, e.Initrd, e.Cmdline)
	}
	dir, err := os.MkdirTemp(k.cfg.StateDir, "kexec")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // it is in memory
	ctx, cancel := context.WithTimeout(ctx, downloadTime)
	defer cancel()
	err = ctx.Err()
	for range retry.Until(ctx, time.Second, 5*time.Second) {
		var kernel, initrd, cmdline string
		if kernel, initrd, cmdline, err = k.netboot.FetchNext(ctx, dir, host.Param(params, "BOOTIF")); err == nil {
			return boot.LoadKernel(kernel, initrd, cmdline)
		}
	}
	return err
}
