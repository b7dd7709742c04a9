package storage_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// pacemakerFiles configures Debian as one of three Pacemaker nodes, of which 2 and 3 export a DRBD device over NFS.
// corosync, DRBD and NFS have Debian's timeouts. There is no fencing, which favours Pacemaker.
func pacemakerFiles() map[string]string {
	primitive := func(provider, kind string, settings ...string) (xml string) {
		for _, s := range settings {
			name, value, _ := strings.Cut(s, "=")
			xml += fmt.Sprintf(`<nvpair id="%s-%s" name="%[2]s" value="%s"/>`, kind, name, value)
		}
		return fmt.Sprintf(`<primitive id="%s" class="ocf" provider="%s" type="%[1]s"><instance_attributes id="%[1]s-a">%[3]s`+
			`</instance_attributes></primitive>`, kind, provider, xml)
	}
	nodes := ""
	for n := 1; n <= 3; n++ {
		nodes += fmt.Sprintf("node {\nname: n%d\nnodeid: %[1]d\nring0_addr: 10.55.0.%[1]d\n}\n", n)
	}
	return map[string]string{
		"usr/local/bin/longest": longestInPerl,
		"etc/fstab":             "/dev/vda / ext4 defaults 0 0\n",
		"etc/systemd/system/corosync.service.d/address.conf": "[Service]\nExecStartPre=sh -c 'ip link set eth0 mtu 9000 up; " +
			"ip addr replace 10.55.0.$(hostname | tr -d n)/24 dev eth0'\n",
		// Debian's agent does not stop it, and it keeps the disk busy.
		"etc/systemd/system/nfsdcld.service.d/stop.conf": "[Unit]\nPartOf=nfs-server.service\n",
		"etc/corosync/corosync.conf": "totem {\nversion: 2\ncluster_name: peer\n}\nquorum {\nprovider: corosync_votequorum\n}\n" +
			"nodelist {\n" + nodes + "}\n",
		"etc/drbd.conf": `global { usage-count no; }
resource r { device /dev/drbd0; disk /dev/vdb; meta-disk internal; on n2 { address 10.55.0.2:7789; } on n3 { address 10.55.0.3:7789; } }
`,
		"root/cib.xml": `<configuration><crm_config><cluster_property_set id="p"><nvpair id="s" name="stonith-enabled" value="false"/>
</cluster_property_set></crm_config><nodes/><resources><clone id="mirror"><meta_attributes id="m">
<nvpair id="m1" name="promotable" value="true"/><nvpair id="m2" name="clone-max" value="2"/><nvpair id="m3" name="notify" value="true"/>
</meta_attributes>` + strings.Replace(primitive("linbit", "drbd", "drbd_resource=r"), "</primitive>", `<operations>
<op id="o1" name="monitor" interval="29" role="Promoted"/><op id="o2" name="monitor" interval="31" role="Unpromoted"/>
</operations></primitive>`, 1) + `</clone><group id="nfs">` +
			primitive("heartbeat", "Filesystem", "device=/dev/drbd0", "directory=/mnt", "fstype=ext4") +
			primitive("heartbeat", "nfsserver", "nfs_shared_infodir=/mnt/nfs") +
			primitive("heartbeat", "exportfs", "clientspec=10.55.0.1", "directory=/mnt", "fsid=0", "options=rw,no_root_squash") +
			primitive("heartbeat", "IPaddr2", "ip=10.55.0.9", "cidr_netmask=24") + `</group></resources><constraints>
<rsc_location id="l1" rsc="mirror" node="n1" score="-INFINITY" resource-discovery="never"/>
<rsc_location id="l2" rsc="nfs" node="n1" score="-INFINITY" resource-discovery="never"/>
<rsc_colocation id="c" rsc="nfs" with-rsc="mirror" with-rsc-role="Promoted" score="INFINITY"/>
<rsc_order id="o" first="mirror" first-action="promote" then="nfs" then-action="start"/></constraints>
<rsc_defaults><meta_attributes id="r"><nvpair id="r1" name="resource-stickiness" value="100"/></meta_attributes></rsc_defaults>
<op_defaults><meta_attributes id="d"><nvpair id="d1" name="timeout" value="120"/></meta_attributes></op_defaults></configuration>`,
	}
}

// TestPacemakerTimes measures the pauses of TestMachinesMirrorKills with Debian's Pacemaker, DRBD and NFS.
func TestPacemakerTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: `make bench-mirror` measures this")
	}
	kernel := vmtest.CloudKernel(t)
	disk := vmtest.DebianDisk(t, kernel, "systemd-sysv,dbus,udev,corosync,pacemaker,pacemaker-cli-utils,resource-agents,drbd-utils,nfs-kernel-server",
		func(dir string) error {
			return errors.Join(vmtest.PrepareRoot(dir, pacemakerFiles()),
				os.Remove(dir+"/etc/systemd/system/multi-user.target.wants/nfs-server.service"))
		})
	m := mirrored{Machines: &harness.Machines{Net: vmtest.New(t, 3), T: t, Binary: vmtest.Binary(t)}, servers: map[int]*vmtest.Machine{}}
	m.UseKernel(kernel)
	for n := 1; n <= 3; n++ {
		m.servers[n] = m.Machine(vm.Spec{Name: fmt.Sprint("n", n), Memory: 512, Kernel: kernel.ELF, Initrd: m.Initrd,
			Append: fmt.Sprint("console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet loglevel=1 root=LABEL=ssi-root rootfstype=ext4 ",
				"init=/sbin/init net.ifnames=0 systemd.hostname=n", n),
			NICs:  []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, byte(n)}}},
			Disks: []vm.Disk{{Path: vmtest.Overlay(t, disk.Path), Format: "qcow2"}, {Path: harness.BlankImage(t, 64<<20)}}})
		m.servers[n].Start()
	}
	m.First = m.servers[1]
	m.LogIn(m.First)
	for n := 2; n <= 3; n++ {
		m.LogIn(m.servers[n])
		m.Must(m.servers[n], "drbdadm create-md --force r && drbdadm up r")
	}
	m.Must(m.servers[2], "drbdadm wait-connect r && drbdsetup new-current-uuid 0 --clear-bitmap && drbdadm primary r && mkfs.ext4 -q /dev/drbd0")
	m.WaitOutput(m.First, "crm_mon -1", "n1 n2 n3")
	m.Must(m.First, "cibadmin --modify --scope configuration --xml-file /root/cib.xml")
	serves := func(n int) { m.WaitOutput(m.First, "crm_resource --locate -r IPaddr2", fmt.Sprint("n", n)) }
	whole := func(n int) {
		serves(n)
		m.WaitOutput(m.servers[2], "cat /proc/drbd", "UpToDate/UpToDate")
		m.Must(m.First, "crm_resource --clear -r nfs && crm_resource --wait")
	}
	whole(2)
	m.Must(m.First, "mkdir /srv/d && mount -t nfs4 10.55.0.9:/ /srv/d")
	m.Must(m.First, "setsid -f perl /usr/local/bin/longest")
	longest := func() float64 {
		return m.Number("touch /run/ask; while [ -e /run/ask ]; do sleep 0.5; done; cat /run/longest")
	}
	longest()
	m.Must(m.First, "crm_resource --move -r nfs -N n3")
	whole(3)
	t.Logf("a move: a write has waited %.0f ms", longest())
	m.WaitOutput(m.servers[3], "cat /proc/fs/nfsd/v4_end_grace", "Y")
	m.servers[3].Cut()
	serves(2)
	t.Logf("a power cut: a write has waited %.0f ms", longest())
}
