package boot_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// workTime is the time limit for a large installation on emulated CPUs and networks.
const workTime = 25 * time.Minute

const aptInstall = "DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends -o DPkg::Lock::Timeout=1500 "

// three creates a cluster of the first machine and two that share its root, and opens their shells.
func three(m *harness.Machines) (second, third *vmtest.Machine) {
	m.T.Helper()
	m.InitCluster()
	m.WaitNetboot()
	second, third = m.NetbootNode(2), m.NetbootNode(3)
	for i, on := range []*vmtest.Machine{second, third} {
		m.Must(m.First, fmt.Sprintf("ssi addnode 52:54:00:55:00:%02x --node %d", i+2, i+2))
		on.Start()
	}
	m.WaitNFSRoot(2)
	m.WaitNFSRoot(3)
	m.OpenShell(second)
	m.OpenShell(third)
	return second, third
}

// TestMachinesWorkTogether: three machines share one Debian root. Each installs, upgrades and removes what the others
// use, and they work on one repository.
func TestMachinesWorkTogether(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := harness.StartSite(t, harness.Site{Root: config.RootNFS, Services: true, Unencrypted: true, Count: 3, Voters: 3,
		Packages: []string{"git gcc libc6-dev", "python3-minimal"}})
	second, third := three(m)

	// All install at the same time: each waits for the lock of the others.
	begins(m, m.First, aptInstall+"git libc6-dev")
	begins(m, second, aptInstall+"gcc")
	begins(m, third, aptInstall+"python3-minimal")
	ends(m, m.First)
	ends(m, second)
	ends(m, third)

	// What one node has built runs on the others, and each sees what the others committed.
	commit := "git -c user.name=ann -c user.email=ann@example.org commit -qam "
	m.Must(second, `git init -q /srv/work && cd /srv/work && printf '#include <stdio.h>\nint main(void) { return puts("built") < 0; }\n' >a.c && git add a.c && `+commit+"second")
	m.Must(third, "cd /srv/work && gcc -o /usr/local/bin/built a.c && echo '// more' >>a.c && "+commit+"third")
	m.ExpectLine(m.First, "built", "built")
	m.ExpectLine(second, "cd /srv/work && git status --short | wc -l && git log --format=%s | tr '\\n' .", "third.second.")
	m.ExpectLine(m.First, `python3 -c 'import os; print(*sorted(os.listdir("/srv/work")))'`, ".git a.c")

	// One node installs a package, another upgrades it, and the third removes it. Users have cron jobs.
	m.Must(m.First, "useradd -m -s /bin/sh ann && echo '* * * * * date >>ticks' | crontab -u ann -")
	one := strings.ReplaceAll(harness.InstallPackageScript, "\n", " ")
	m.Must(second, one)
	m.Must(third, strings.ReplaceAll(strings.ReplaceAll(one, "Version: 1", "Version: 2"), "hello", "welcome"))
	m.ExpectLine(second, "greet | cut -d' ' -f1", "welcome")
	m.Must(m.First, "dpkg --purge greet")
	m.Must(third, "! ls /usr/bin/greet")
	m.WaitOutput(second, "ls /home/ann", "ticks")
}

// TestMachinesNewKernel: a diskless machine upgrades the kernel. The first node reboots into it while the others keep
// running, and machines that boot later get it too.
func TestMachinesNewKernel(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	newer := vmtest.CloudKernel(t)
	image, err := os.ReadFile(newer.Package(t)) // as a file: the archive of another release has other kernels
	testkit.Must(t, err)
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootNFS, Unencrypted: true, Count: 3, Voters: 3, Kernel: vmtest.OlderKernel,
		Packages: []string{"kmod linux-base initramfs-tools"}, Files: map[string]string{"srv/kernel.deb": string(image)}})
	menu := t.TempDir()
	choose := func() { // as a boot loader would
		testkit.Must(t, errors.Join(harness.CopyProgram(m.Kernel.ELF, menu+"/kernel"), harness.CopyProgram(m.Initrd, menu+"/initrd")))
	}
	choose()
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Kernel, s.Initrd = menu+"/kernel", menu+"/initrd" })
	second, third := three(m)

	// only the root disk's drivers
	m.Must(m.First, "mkdir -p /etc/initramfs-tools/conf.d && echo MODULES=dep >/etc/initramfs-tools/conf.d/dep")
	begins(m, third, aptInstall+"/srv/kernel.deb")
	ends(m, third)
	m.Must(m.First, "lsinitramfs /boot/initrd.img-"+newer.Version+" | grep fsck.ext4")

	begins(m, second, `(i=0; until [ -e /srv/enough ]; do echo $((++i)) >>/srv/count && sleep 1 || exit; done; seq $i | cmp - /srv/count)`)
	m.First.Type("ssi poweroff")
	m.First.Off()
	m.UseKernel(newer)
	choose()
	m.First.Start()
	m.LogIn(m.First)
	m.WaitState(m.First, 1, "UP")
	m.ExpectLine(m.First, "uname -r", newer.Version)
	m.Must(m.First, "touch /srv/enough")
	ends(m, second)

	m.WaitOutput(m.First, "sleep 5; dmesg | grep op=netboot", "the leader has the new boot files")
	n := 3
	if m.LastLine(m.First, `ssi cluster | awk '$4 == "init" {print $1}'`) == "3" { // the leader must stay up
		n, third = 2, second
	}
	third.Cut()
	m.WaitState(m.First, n, "DOWN")
	third.Start()
	m.WaitNFSRoot(n)
	m.OpenShell(third)
	m.ExpectLine(third, "uname -r", newer.Version)
	m.Must(third, "ip link add d0 type dummy")
}

// begins starts a command that takes minutes on a machine; ends waits for it.
func begins(m *harness.Machines, on *vmtest.Machine, command string) {
	m.T.Helper()
	m.Must(on, "rm -f /tmp/status; ( ("+command+"; echo ended $? >/tmp/status) </dev/null >/tmp/said 2>&1 & )")
}

func ends(m *harness.Machines, on *vmtest.Machine) {
	m.T.Helper()
	began := time.Now()
	for {
		out, _ := on.Run("sleep 2; cat /tmp/status 2>&1")
		switch {
		case strings.Contains(out, "ended 0"):
			return
		case strings.Contains(out, "ended"), time.Since(began) > workTime:
			m.T.Fatalf("%s: %s:\n%s", on.Name(), out, m.Must(on, "tail -n 30 /tmp/said"))
		}
	}
}
