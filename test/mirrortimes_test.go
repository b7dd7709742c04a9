package test

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// longestInPerl is longestWrite for machines without Python.
const longestInPerl = `use Fcntl qw(:DEFAULT O_DSYNC);
sub now { my $t = "\0" x 16; syscall(228, 1, $t); my ($s, $ns) = unpack("q2", $t); $s * 1e3 + $ns / 1e6 } # clock_gettime
sysopen(my $f, "/srv/d/file", O_RDWR | O_CREAT | O_DSYNC) or die $!;
for (my $most = 0;;) {
	my ($asked, $begin) = (scalar -e "/run/ask", now());
	sysseek($f, 0, 0); syswrite($f, "x" x 4096) or die $!;
	my $took = now() - $begin;
	$most = $took if $took > $most;
	if ($asked) { open(my $o, ">", "/run/longest"); printf $o "%.0f\n", $most; close $o; unlink "/run/ask"; $most = 0 }
	select(undef, undef, undef, 0.02);
}
`

func askedForMirrorTimes(t *testing.T) {
	t.Helper()
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-mirror` runs it")
	}
}

// integer is what a command prints on the first machine.
func (m *machines) integer(command string) int {
	m.t.Helper()
	_, after, _ := strings.Cut(m.run(m.first, `echo "number=$(`+command+`) "`), "number=")
	text, _, _ := strings.Cut(after, " ")
	n, err := strconv.Atoi(text)
	testkit.Must(m.t, err)
	return n
}

// pauses logs how long a writer on the first machine waits when the server of a mirror moves, and when it loses its
// power. That is node 2 at first, and whole waits until one may die.
func (m mirrored) pauses(move, whole func(server int)) {
	m.t.Helper()
	m.run(m.first, "setsid -f perl /usr/local/bin/longest")
	longest := func() int {
		return m.integer("touch /run/ask; while [ -e /run/ask ]; do sleep 0.5; done; cat /run/longest")
	}
	var moves, cuts []int
	for round := range killsAskedFor(m.t) {
		if round > 0 {
			m.servers[3].Start()
			whole(2)
		}
		longest()
		move(3)
		moves = append(moves, longest())
		whole(3)
		longest()
		m.servers[3].Cut()
		cuts = append(cuts, longest())
		m.t.Logf("a move: %d ms; a power cut: %d ms", moves[round], cuts[round])
	}
	m.t.Logf("medians: a move %d ms, a power cut %d ms", middle(moves), middle(cuts))
}

func middle(all []int) int { return slices.Sorted(slices.Values(all))[len(all)/2] }

// TestMirrorTimes measures how fast a mirror is written, and its pauses.
func TestMirrorTimes(t *testing.T) {
	askedForMirrorTimes(t)
	const write = "dd if=/dev/zero bs=4M count=8 status=none"
	m := startMirrored(t, site{voters: 1, files: map[string]string{"usr/local/bin/longest": longestInPerl,
		"usr/local/bin/ms": "#!/bin/bash -e\nt=${EPOCHREALTIME/./}; eval \"$1\"; echo $(((${EPOCHREALTIME/./}-t)/1000))\n"}},
		64<<20, cmp.Or(os.Getenv("SSI_TEST_PROFILE"), "lan"))
	m.behind(3, "sink", "busybox nc -ll -p 5000 -e dd of=/dev/null bs=1M status=none")
	for _, way := range [][2]string{{"the disk", "of=/dev/vdb oflag=direct conv=fsync"},
		{"the link", "| busybox nc " + m.inTunnel(3) + " 5000"}, {"the mirror", "of=/dev/drbd100 oflag=direct conv=fsync"}} {
		var took []int
		for range 3 {
			took = append(took, m.integer("ssi onnode 2 ms '"+write+" "+way[1]+"'"))
		}
		t.Logf("32 MiB to %s: %v ms, median %.1f MiB/s", way[0], took, 32e3/float64(middle(took)))
	}
	m.formatMirror(2)
	m.whole(2)
	m.pauses(func(to int) { m.run(m.first, fmt.Sprint("ssi cfs move /srv/d ", to)) }, m.whole)
}

// pacemakerFiles makes a Debian one of three nodes, of which 2 and 3 serve a DRBD by NFS. All time-outs of corosync,
// DRBD and NFS are Debian's. Nothing is fenced, which favours it.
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

// TestMirrorTimesOfPacemaker measures the same pauses with Debian's Pacemaker, DRBD and NFS.
func TestMirrorTimesOfPacemaker(t *testing.T) {
	askedForMirrorTimes(t)
	kernel := vmtest.CloudKernel(t)
	disk := vmtest.DebianDisk(t, kernel, "systemd-sysv,dbus,udev,corosync,pacemaker,pacemaker-cli-utils,resource-agents,drbd-utils,nfs-kernel-server",
		func(dir string) error {
			return errors.Join(vmtest.PrepareRoot(dir, pacemakerFiles()),
				os.Remove(dir+"/etc/systemd/system/multi-user.target.wants/nfs-server.service"))
		})
	m := mirrored{machines: &machines{Net: vmtest.New(t, 3), t: t, binary: vmtest.Binary(t)}, servers: map[int]*vmtest.Machine{}}
	m.bootWith(kernel)
	for n := 1; n <= 3; n++ {
		m.servers[n] = m.Machine(vm.Spec{Name: fmt.Sprint("n", n), Memory: 512, Kernel: kernel.ELF, Initrd: m.initrd,
			Append: fmt.Sprint("console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet loglevel=1 root=LABEL=ssi-root rootfstype=ext4 ",
				"init=/sbin/init net.ifnames=0 systemd.hostname=n", n),
			NICs:  []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, byte(n)}}},
			Disks: []vm.Disk{{Path: vmtest.Overlay(t, disk.Path), Format: "qcow2"}, {Path: blankImage(t, 64<<20)}}})
		m.servers[n].Start()
	}
	m.first = m.servers[1]
	m.logIn(m.first)
	for n := 2; n <= 3; n++ {
		m.logIn(m.servers[n])
		m.run(m.servers[n], "drbdadm create-md --force r && drbdadm up r")
	}
	m.run(m.servers[2], "drbdadm wait-connect r && drbdsetup new-current-uuid 0 --clear-bitmap && drbdadm primary r && mkfs.ext4 -q /dev/drbd0")
	m.until(m.first, "crm_mon -1", "n1 n2 n3")
	m.run(m.first, "cibadmin --modify --scope configuration --xml-file /root/cib.xml")
	serves := func(n int) { m.until(m.first, "crm_resource --locate -r IPaddr2", fmt.Sprint("n", n)) }
	whole := func(n int) {
		serves(n)
		m.until(m.servers[2], "cat /proc/drbd", "UpToDate/UpToDate")
		m.run(m.first, "crm_resource --clear -r nfs && crm_resource --wait")
	}
	whole(2)
	m.run(m.first, "mkdir /srv/d && mount -t nfs4 10.55.0.9:/ /srv/d")
	m.pauses(func(to int) { m.run(m.first, fmt.Sprint("crm_resource --move -r nfs -N n", to)); serves(to) }, whole)
}
