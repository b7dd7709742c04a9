package storage_test

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// bootable makes the root in $0 an installed system that grub could boot, with the kernel $1 and the program $2.
const bootable = `cd "$0"; mkdir -p etc/default/grub.d boot/grub
echo MODULES=list >etc/initramfs-tools/conf.d/list
printf 'virtio_pci\nvirtio_blk\next4\n' >>etc/initramfs-tools/modules
echo CONFIG_RD_ZSTD=y >boot/config-$1
echo 'GRUB_TIMEOUT=0 GRUB_TERMINAL=console GRUB_CMDLINE_LINUX="console=ttyS0 quiet ` + vm.Emulated + `"' >etc/default/grub.d/test.cfg
chroot . update-initramfs -ck $1
$2 install --root . --no-cluster`

// restoration is the part of docs/backup.md that needs no devices of the machine. The new machine has another disk,
// card and address. $0 is the image, whose partition begins at 1 MiB, and $1 the kernel.
const restoration = `mkfs.ext4 -qL restored -E offset=1048576 "$0" 2G; mkdir target; mount -o loop,offset=1048576 "$0" target
tar -xf web.tar root/usr/sbin/ssi
root/usr/sbin/ssi restore --addr 10.55.0.11 web.tar target
root/usr/sbin/ssi install --root target --default
sed -i s/ssi-root/restored/ target/etc/fstab
sed -i -e s/55:00:01/55:00:0b/ -e s,10.55.0.1/,10.55.0.11/, -e "\$a kernel = \"$1\"" target/etc/ssi/ssi.toml
chroot target update-initramfs -u
unshare --fork --pid --mount-proc --root=target /sbin/ssi bootfiles # it would take an emulated processor minutes
umount target`

// partitionedImage returns a blank disk with one partition of 2 GiB.
func partitionedImage(t *testing.T) string {
	const start, sectors = 2048, 4 << 20
	table := append(make([]byte, 446), 0x80, 0xfe, 0xff, 0xff, 0x83, 0xfe, 0xff, 0xff)
	table = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(table, start), sectors)
	image := testkit.WriteFile(t, t.TempDir()+"/new.img", string(table)+strings.Repeat("\x00", 48)+"\x55\xaa", 0o600)
	testkit.Must(t, os.Truncate(image, 512*(start+sectors)))
	return image
}

// TestMachinesRestore follows docs/backup.md after the loss of all machines. grub boots the restored disk, and a
// machine of the restored table boots from that over the network.
func TestMachinesRestore(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	began, dir, kernel := time.Now(), t.TempDir(), vmtest.CloudKernel(t).Version
	step := func(what string) { t.Log(time.Since(began).Round(time.Second), what) }
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Count: 2, Voters: 1,
		ExtraPackages: "grub-pc-bin,grub2-common,initramfs-tools,zstd",
		Prepare: func(root string) error {
			if out, err := exec.Command("sh", "-ec", bootable, root, kernel, root+"/sbin/ssi").CombinedOutput(); err != nil {
				return fmt.Errorf("install: %w: %s", err, out)
			}
			return nil
		}})
	harness.HostScript(t, dir, "mkfs.ext4 -q usb 1G")
	m.First = m.StartInstalled("old", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, vm.Disk{Path: dir + "/usb"}) })
	m.InitClusterInCFS()

	step("snapshot")
	m.Must(m.First, "addnode 52:54:00:55:00:02 --node 2 --name spare && clreg put /app/key value && echo old >/srv/file")
	m.Must(m.First, "echo one >/etc/own && mklocalfile /etc/own && mkdir -p /var/lib/ssi-nodes/2/etc && echo two >/var/lib/ssi-nodes/2/etc/own")
	m.Must(m.First, "mount -o x-ssi.local /dev/vdb /mnt && ssi snapshot /mnt/web.tar && umount /mnt && echo late >/srv/file")
	m.First.Cut()

	step("restore")
	restored := vm.Disk{Path: partitionedImage(t)}
	harness.HostScript(t, dir, "debugfs -R 'dump web.tar web.tar' usb")
	host := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-exc", restoration, restored.Path, kernel)
	host.Dir = dir
	out, err := host.CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
	rescue := m.Machine(vm.Spec{Name: "rescue", Memory: 512, Kernel: m.Kernel.ELF, Initrd: m.Initrd, Disks: []vm.Disk{restored},
		Append: "console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet root=LABEL=restored rw init=/bin/bash"})
	rescue.Start()
	rescue.Say(`# $`)
	m.Must(rescue, "export PATH; grub-install /dev/vda && update-grub && mount -o remount,ro /")
	rescue.Cut()

	step("boot")
	m.First = m.Machine(vm.Spec{Name: "new", Memory: 512, Boot: vm.BootDisk, NoROM: true, Disks: []vm.Disk{restored},
		NICs: []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, 11}}}})
	m.First.Start()
	m.LogIn(m.First)
	m.WaitState(m.First, 1, "UP")
	m.ExpectLine(m.First, harness.RootTypeCommand, "fuse.cfs")
	m.ExpectLine(m.First, "echo $(clustername; clreg get /app/key; cat /srv/file /etc/own)", "vm value old one")

	step("network boot")
	m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67
	m.NetbootNode(2).Start()
	m.First.Say("node=2 from=COMINGUP to=UP")
	m.WaitOutput(m.First, "onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.ExpectLine(m.First, "echo $(onnode spare sh -c 'cat /srv/file /etc/own; echo new >/srv/file'; cat /srv/file)", "old two new")
	m.WaitOutput(m.First, "ssi status", "Nothing is wrong")
}
