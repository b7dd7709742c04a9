package vmtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"ssi/internal/kmod"
	"ssi/internal/vm"
)

const iqn = "iqn.2026-12.test.ssi:"

// targetInit is the init of a Target. 10.0.2.15 is where QEMU's user network forwards to.
const targetInit = `#!/busybox sh
set -e
/busybox mkdir -p /bin /sys /dev /etc/target/pr
/busybox --install -s /bin
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module; done
mount -t configfs config /sys/kernel/config
ifconfig eth0 10.0.2.15
cd /sys/kernel/config/target
unit=$PWD/core/iblock_0/disk group=iscsi/` + iqn + `target/tpgt_1
mkdir -p $unit $group/lun/lun_0 $group/np/0.0.0.0:3260
echo udev_path=/dev/vda >$unit/control
echo 1 >$unit/wwn/vpd_unit_serial
echo 1 >$unit/enable
cd $group
ln -s $unit lun/lun_0/disk
echo 0 | tee attrib/authentication attrib/demo_mode_write_protect
echo 1 | tee attrib/generate_node_acls attrib/cache_dynamic_acls enable
exec sh
`

// Target is a disk with persistent reservations: the iSCSI target of Linux, in a small machine of its own. tgt and
// istgt refuse APTPL, which Linux sets in each registration.
type Target struct {
	machine *Machine
	portal  string // on the loopback
}

// Target serves a raw image until the test ends. It counts as one of the machines, and a test has at most one. It
// skips the test without Debian's qemu-block-extra.
func (n *Net) Target(image string) *Target {
	n.t.Helper()
	if formats, _ := run(n.t.Context(), "", "qemu-img", "--help"); !strings.Contains(formats, " iscsi ") {
		n.t.Skip("skipped: QEMU has no iSCSI: apt-get install qemu-block-extra qemu-utils")
	}
	kernel := CloudKernel(n.t)
	initrd, err := targetImage(n.t.Context(), n.t.TempDir(), kernel, targetInit, iscsiModules()...)
	if err != nil {
		n.t.Fatalf("initramfs of the target: %v", err)
	}
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		n.t.Fatal(err)
	}
	portal := free.Addr().String()
	_ = free.Close()
	m := n.Machine(vm.Spec{Name: "target", Kernel: kernel.ELF, Initrd: initrd, Disks: []vm.Disk{{Path: image}},
		Append: "console=ttyS0 panic=-1 quiet loglevel=3",
		Extra: []string{"-netdev", "user,id=san,restrict=on,ipv6=off,hostfwd=tcp:" + portal + "-:3260",
			"-device", "virtio-net-pci,netdev=san,romfile="}})
	m.Start()
	m.Say(`/tpgt_1 # `)
	return &Target{m, portal}
}

// targetImage makes the initramfs in an empty directory, and returns its path.
func targetImage(ctx context.Context, dir string, kernel Kernel, init string, modules ...string) (string, error) {
	index, err := kmod.Open(kernel.Modules)
	if err != nil {
		return "", err
	}
	err = errors.Join(os.Mkdir(dir+"/modules", 0o755), copyFile(dir+"/busybox", "/bin/busybox", 0o755),
		os.WriteFile(dir+"/init", []byte(init), 0o755)) //nolint:gosec // a program
	have := map[string]bool{}
	for _, name := range append([]string{"virtio_pci", "virtio_blk", "virtio_net"}, modules...) {
		steps, unknown := index.Resolve(name, nil)
		err = errors.Join(err, unknown)
		for _, s := range steps {
			if file := index.File(s.Module); s.Needed && !have[file] {
				have[file] = true
				to := fmt.Sprintf("%s/modules/%02d-%s", dir, len(have), filepath.Base(file))
				err = errors.Join(err, copyFile(to, file, 0o644))
			}
		}
	}
	if err == nil {
		_, err = run(ctx, dir, "sh", "-c", "find init busybox modules | ./busybox cpio -o -H newc >initrd")
	}
	return dir + "/initrd", err
}

// Attach gives a machine the disk, by virtio-scsi. QEMU passes each command on, as an initiator that has the name of
// the machine.
func (t *Target) Attach(s *vm.Spec) { t.AttachAs(s, s.Name) }

// AttachAs is Attach for an initiator of another name. Each call adds a path to the disk.
func (t *Target) AttachAs(s *vm.Spec, name string) {
	lun, adapter := "lun-"+name, "san-"+name
	s.Extra = append(s.Extra, "-blockdev", "driver=iscsi,node-name="+lun+",transport=tcp,lun=0,portal="+t.portal+
		",target="+iqn+"target,initiator-name="+iqn+name, "-device", "virtio-scsi-pci,id="+adapter,
		"-device", "scsi-block,bus="+adapter+".0,drive="+lun+",werror=report")
}

// Reservation is the names of the machine that holds the disk, if one does, and of all that are registered.
func (t *Target) Reservation() (holder string, registered []string) {
	t.machine.t.Helper()
	names := func(file string) (all []string) {
		out, status := t.machine.Run("cat lun/lun_0/disk/pr/" + file)
		if status != 0 {
			t.machine.t.Fatalf("the target: %s", out)
		}
		for word := range strings.FieldsSeq(strings.ReplaceAll(out, ",", " ")) {
			if name, ok := strings.CutPrefix(word, iqn); ok {
				all = append(all, name)
			}
		}
		return all
	}
	return strings.Join(names("res_holder"), " "), names("res_pr_registered_i_pts")
}
