package vmtest

import (
	"fmt"
	"regexp"
	"strings"

	"ssi/internal/vm"
)

// The names and addresses of a SAN.
const (
	SANTarget = iqn + "target"

	Portal1  = "10.55.0.201"
	Portal2  = "10.55.0.202" // in another iSCSI portal group
	Portal1B = "10.55.0.203" // in the group of Portal1
)

// sanInit is the start of a SAN's init. Table 9 is for Cut.
const sanInit = `#!/busybox sh
set -e
/busybox mkdir -p /bin /sys /dev /etc/target/pr
/busybox --install -s /bin
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module; done
mount -t configfs config /sys/kernel/config
ip link set eth0 mtu 9000 up
for portal in ` + Portal1 + " " + Portal2 + " " + Portal1B + `; do ip addr add $portal/24 dev eth0; done
ip route add blackhole default table 9
`

const iscsiInit = sanInit + `cd /sys/kernel/config/target
unit=$PWD/core/iblock_0/disk
mkdir -p $unit
echo udev_path=/dev/vda >$unit/control
echo 1 >$unit/wwn/vpd_unit_serial
echo 1 >$unit/enable
mkdir -p iscsi/` + SANTarget + `
cd iscsi/` + SANTarget + `
for group in tpgt_1 tpgt_2; do
	mkdir -p $group/lun/lun_0
	ln -s $unit $group/lun/lun_0/disk
	echo 0 | tee $group/attrib/authentication $group/attrib/demo_mode_write_protect
	echo 1 | tee $group/attrib/generate_node_acls $group/attrib/cache_dynamic_acls $group/enable
done
mkdir tpgt_1/np/` + Portal1 + `:3260 tpgt_1/np/` + Portal1B + `:3260 tpgt_2/np/` + Portal2 + `:3260
PS1='ready # ' exec sh
`

func iscsiModules() []string {
	return []string{"crc32c_generic", "target_core_iblock", "iscsi_target_mod"}
}

// SAN is a disk with persistent reservations for initiators that run inside the machines of a segment. It counts as
// one of the machines.
type SAN struct{ machine *Machine }

// ISCSI serves a raw image as LUN 0 of SANTarget until the test ends.
func (n *Net) ISCSI(segment, image string) SAN {
	n.t.Helper()
	return n.san(segment, image, CloudKernel(n.t), iscsiInit, iscsiModules()...)
}

func (n *Net) san(segment, image string, kernel Kernel, init string, modules ...string) SAN {
	n.t.Helper()
	initrd, err := targetImage(n.t.Context(), n.t.TempDir(), kernel, init, modules...)
	if err != nil {
		n.t.Fatalf("initramfs of the target: %v", err)
	}
	m := n.Machine(vm.Spec{Name: "target", Kernel: kernel.ELF, Initrd: initrd, Disks: []vm.Disk{{Path: image}},
		Append: "console=ttyS0 panic=-1 quiet loglevel=1", NICs: []vm.NIC{{Segment: segment}}})
	m.Start()
	m.Say(`ready # `)
	return SAN{m}
}

// Must runs a command on the target and returns its output.
func (s SAN) Must(command string) string {
	s.machine.t.Helper()
	out, status := s.machine.Run(command)
	if status != 0 {
		s.machine.t.Fatalf("%s on the target: %s", command, out)
	}
	return out
}

// Cut drops all that a portal sends to an address, until Mend is called.
func (s SAN) Cut(portal, addr string) {
	s.machine.t.Helper()
	s.Must(fmt.Sprintf("ip rule add from %s to %s table 9", portal, addr))
}

// Mend undoes Cut.
func (s SAN) Mend(portal, addr string) {
	s.machine.t.Helper()
	s.Must(fmt.Sprintf("ip rule del from %s to %s table 9", portal, addr))
}

// RequireCHAP makes later iSCSI logins authenticate.
func (s SAN) RequireCHAP(user, password string) {
	s.machine.t.Helper()
	s.Must(fmt.Sprintf("for g in tpgt_*; do echo -n %s >$g/auth/userid && echo -n %s >$g/auth/password && "+
		"echo 1 >$g/attrib/authentication; done", user, password))
}

// Reservation returns the iSCSI name of the holder, or "", and the name of each registered path.
func (s SAN) Reservation() (holder string, registered []string) {
	s.machine.t.Helper()
	names := func(file string) []string {
		return regexp.MustCompile(`iqn\.[^\s,]+`).FindAllString(s.Must("cat tpgt_1/lun/lun_0/disk/pr/"+file), -1)
	}
	return strings.Join(names("res_holder"), " "), names("res_pr_registered_i_pts")
}
