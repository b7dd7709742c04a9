package boot

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// activateVolumes has lvm(8) make the devices of logical volumes, which udev does
// elsewhere. The root's own were made by the initramfs.
func (b *boot) activateVolumes(ctx context.Context, _ func(string)) (string, error) {
	there, err := b.o.Volumes()
	if err != nil || !there {
		return "none", err
	}
	program := find(b.path, "lvm")
	if program == "" && InMemory() {
		return "none: the root in memory has no lvm(8)", nil
	} else if program == "" {
		return "", fmt.Errorf("found LVM disks, but lvm(8) is not installed: apt install lvm2")
	}
	if b.o.Load != nil {
		if err := b.o.Load(ctx, "dm-mod"); err != nil {
			b.log.Info("driver of logical volumes", "op", "load", "err", err) // it may be part of the kernel
		}
	}
	cmd := exec.CommandContext(ctx, program, "vgchange", "-a", "ay")
	cmd.Env = append(os.Environ(), "DM_DISABLE_UDEV=1") // it makes the device nodes itself
	cmd.WaitDelay = graceTime
	out, err := cmd.CombinedOutput()
	text := strings.Join(strings.Fields(string(out)), " ")
	if err != nil {
		return "", fmt.Errorf("activate logical volumes: %w: %s", err, cut(text))
	}
	return text, nil
}
