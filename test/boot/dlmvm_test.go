package boot_test

import (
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

// compatible is the VMS compatibility matrix of the lock modes NL, CR, CW, PR, PW and EX.
const compatible = "yyyyyy yyyyyn yyynnn yynynn yynnnn ynnnnn"

func buildModes(root string) error {
	out, err := exec.Command("gcc", "-o", root+"/usr/bin/modes", "-idirafter", root+"/usr/include", "testdata/modes.c",
		root+"/usr/lib/x86_64-linux-gnu/libdlm_lt.so.3").CombinedOutput()
	if err != nil {
		return fmt.Errorf("gcc: %w: %s", err, out)
	}
	return nil
}

func needDLM(t *testing.T) {
	t.Helper()
	if os.Getenv("SSI_TEST_DLM") != "1" {
		t.Skip("skipped: it needs a kernel of 100 MB; `make test-all AREA=dlm` runs it")
	}
}

// TestMachinesDLM: Debian's libdlm, lvmlockd and OCFS2 work on two machines. One machine first crashes, and later
// shuts down cleanly, while it holds locks.
func TestMachinesDLM(t *testing.T) {
	t.Parallel()
	needDLM(t)
	t.Run("plain", func(t *testing.T) { usersOfDLM(t, false) })
	t.Run("systemd", func(t *testing.T) { usersOfDLM(t, true) })
}

func usersOfDLM(t *testing.T, systemd bool) {
	conf, startLVM := "global { use_lvmlockd = 1 }\n", "until systemctl -q is-active lvmlocks; do sleep 3; done"
	if !systemd {
		conf += "activation { udev_rules = 0 }\n"
		startLVM = "mkdir -p /run/lvm; lvmlockd; until lvmlockctl -i; do sleep 1; done; vgchange --lock-start"
	}
	var disks []vm.Disk
	for range 2 {
		d := vm.Disk{Path: t.TempDir() + "/disk", Shared: true}
		testkit.Must(t, vm.CreateDisk(d.Path, 256<<20))
		disks = append(disks, d)
	}
	shared := func(s *vm.Spec) { s.Disks = append(disks, s.Disks...) } // vda and vdb on both
	m, disk := harness.NewSite(t, harness.Site{Kernel: vmtest.GenericKernel, Root: config.RootCFS, Unencrypted: true, Count: 2, Voters: 1,
		Direct: true, Services: systemd, Udev: systemd, ExtraPackages: "libdlm-dev,lvm2-lockd,ocfs2-tools", Prepare: buildModes,
		Files: map[string]string{"usr/bin/lock": gfs2Lock, "etc/lvm/lvmlocal.conf": conf}})
	m.First = m.StartInstalled("first", 1, disk, shared)
	began := time.Now()
	step := func(what string) { t.Logf("%v: %s", time.Since(began).Round(time.Second), what) }
	here := func(command string) { t.Helper(); m.Must(m.First, command) }
	there := func(command string) string { return "ssi onnode 2 sh -ec '" + command + "' </dev/null" }
	const loaded, mounted = "test -e /dev/misc/dlm-control && echo loaded", "mount -o x-ssi.local /dev/my-vg/lv /srv"

	step("the first machine makes the disks")
	here("dmesg -n 1; ln -sf /proc/mounts /etc/mtab") // normally created by systemd
	m.InitClusterInCFS()
	m.WaitOutput(m.First, loaded, "loaded")
	here("ssi doctor | grep -E '^ok +storage +dlm'")
	second := m.DirectNode(2, shared)
	here(startLVM)
	here("vgcreate --shared my-vg /dev/vda && lvcreate -L 32M -n lv my-vg")
	here("mkfs.ext4 -q /dev/my-vg/lv && lvchange -an my-vg/lv")
	here("mkfs.ocfs2 -q --cluster-stack=pcmk --cluster-name=vm -N 2 -J size=4M /dev/vdb && fsck.ocfs2 -fy /dev/vdb")
	here("mount /dev/vdb /mnt")

	holds := func() {
		t.Helper()
		step("the second takes locks of all kinds")
		second.Start()
		second.Say("msg=serving")
		m.WaitOutput(m.First, there("grep /mnt /proc/mounts"), "ocfs2")
		here(there("modes hold; modes try; " + startLVM + "; lvchange -aey my-vg/lv; " + mounted))
		here(there("setsid -f lock hold /mnt/lock >/run/held 2>&1"))
		m.WaitOutput(m.First, there("cat /run/held"), "got")
		m.ExpectLine(m.First, "modes try", compatible)
		m.ExpectLine(m.First, "setpriv --reuid=nobody modes try", compatible)
		m.ExpectLine(m.First, "lock try /mnt/lock", "Resource temporarily unavailable")
		here("lvchange -aey my-vg/lv 2>&1 | grep 'locked by other host'")
	}
	freed := func(word string) {
		t.Helper()
		here("modes wait")
		m.ExpectLine(m.First, "lock wait /mnt/lock", "got")
		m.ExpectLine(m.First, "cat /mnt/file", word)
		here("lvchange -aey my-vg/lv && e2fsck -p /dev/my-vg/lv >/run/checked")
		m.ExpectLine(m.First, "debugfs -R 'cat file' /dev/my-vg/lv", word)
		here("lvchange -an my-vg/lv")
		m.ExpectLine(m.First, "dmesg | grep -c 'ocfs2: Begin replay journal'", "1")
	}

	holds()
	step("its power is cut")
	here(there("echo synced | tee /mnt/file /srv/file; sync /mnt/file /srv/file /srv"))
	second.Cut()
	freed("synced")
	here("grep 'recovering journal' /run/checked")

	holds()
	step("it ends in order")
	here(there("echo cached | tee /mnt/file /srv/file"))
	here("ssi clusternode_shutdown -h -N 2 now")
	second.Say("Power down")
	m.ExpectLine(m.First, "ls /sys/kernel/config/dlm/cluster/spaces/*/nodes | grep -cx 2 || :", "0")
	freed("cached")
	here("! grep 'recovering journal' /run/checked")

	step("so does the first")
	here("umount /mnt && fsck.ocfs2 -fn /dev/vdb && mount /dev/vdb /mnt && lvchange -aey my-vg/lv")
	here("mount /dev/my-vg/lv /srv; dmesg -n 7")
	m.WaitOutput(m.First, "findmnt -no FSTYPE /srv", "fuse.cfs")
	m.First.Type("ssi poweroff")
	if said := m.First.Say("(?s)ocfs2: Unmounting device.*Power down")[0]; strings.Contains(said, "stays in the") ||
		strings.Contains(said, "services did not stop") {
		t.Error(said)
	}
}
