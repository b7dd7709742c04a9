package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// GRUBPackages are the packages that InstallGRUB needs in a Debian root.
const GRUBPackages = "grub-pc-bin,grub2-common,initramfs-tools,linux-base"

// installGRUB runs in a root. The first menu is written by hand, because update-grub needs the machine's disks.
const installGRUB = `cd /
rm -r usr/share/doc/* usr/share/locale/* usr/share/man/*
printf 'MODULES=list\nCOMPRESS=gzip\nCOMPRESSLEVEL=1\nRESUME=none\n' >etc/initramfs-tools/conf.d/small
printf 'virtio_pci\nvirtio_blk\next4\n' >>etc/initramfs-tools/modules
update-initramfs -c -k "$0"
mkdir -p boot/grub etc/default/grub.d
cp -a usr/lib/grub/i386-pc boot/grub
grub-editenv boot/grub/grubenv create
cat >etc/default/grub <<END
GRUB_TIMEOUT=0
GRUB_TERMINAL=serial
GRUB_SERIAL_COMMAND="serial --speed=115200"
GRUB_CMDLINE_LINUX="$1"
END
cat >boot/grub/grub.cfg <<END
linux /boot/vmlinuz-$0 root=LABEL=ssi-root ro $1 init=/sbin/ssi
initrd /boot/initrd.img-$0
boot
END
grub-mkimage -O i386-pc -o boot/grub/core.img -p '(hd1)/boot/grub' biosdisk ext2
cat boot/grub/i386-pc/boot.img boot/grub/core.img >boot/grub/sectors
truncate -s 1M boot/grub/sectors`

// InstallGRUB makes an unpacked root bootable with Debian's GRUB and initramfs. It writes the loader to a disk, which
// must be the machine's first; the root must be its second.
func InstallGRUB(ctx context.Context, root string, kernel vmtest.Kernel, loader vm.Disk) error {
	config := "config-" + kernel.Version
	err := CopyProgram(filepath.Join(filepath.Dir(kernel.Image), config), filepath.Join(root, "boot", config))
	if err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "chroot", root, "sh", "-ec", installGRUB, kernel.Version,
		"console=ttyS0 quiet loglevel=4 "+vm.Emulated).CombinedOutput(); err != nil {
		return fmt.Errorf("install GRUB: %w: %s", err, out)
	}
	sectors, err := os.ReadFile(filepath.Join(root, "boot/grub/sectors"))
	if err != nil {
		return err
	}
	return os.WriteFile(loader.Path, sectors, 0o600)
}
