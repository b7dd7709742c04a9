package test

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
)

// workTime is how long a command may take that installs much, by emulated processors over an emulated network.
const workTime = 25 * time.Minute

const aptInstall = "DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends -o DPkg::Lock::Timeout=1500 "

// three makes a cluster of the first machine and two that live in its root, with shells there.
func (m *machines) three() (second, third *vmtest.Machine) {
	m.t.Helper()
	m.found()
	m.boots()
	second, third = m.node(2), m.node(3)
	for i, on := range []*vmtest.Machine{second, third} {
		m.run(m.first, fmt.Sprintf("ssi addnode 52:54:00:55:00:%02x --node %d", i+2, i+2))
		on.Start()
	}
	m.rooted(2)
	m.rooted(3)
	m.shell(second)
	m.shell(third)
	return second, third
}

// TestMachinesWorkTogether: three machines live in one Debian. Each installs, upgrades and removes what the others
// use, and they work on one repository.
func TestMachinesWorkTogether(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := newMachinesOf(t, site{root: config.RootNFS, services: true, open: true, count: 3, voters: 3,
		packages: []string{"git gcc libc6-dev", "python3-minimal"}})
	second, third := m.three()

	// All install at the same time: each waits for the lock of the others.
	m.begins(m.first, aptInstall+"git libc6-dev")
	m.begins(second, aptInstall+"gcc")
	m.begins(third, aptInstall+"python3-minimal")
	m.ends(m.first)
	m.ends(second)
	m.ends(third)

	// What one node has built runs on the others, and each sees what the others committed.
	commit := "git -c user.name=ann -c user.email=ann@example.org commit -qam "
	m.run(second, `git init -q /srv/work && cd /srv/work && printf '#include <stdio.h>\nint main(void) { return puts("built") < 0; }\n' >a.c && git add a.c && `+commit+"second")
	m.run(third, "cd /srv/work && gcc -o /usr/local/bin/built a.c && echo '// more' >>a.c && "+commit+"third")
	m.prints(m.first, "built", "built")
	m.prints(second, "cd /srv/work && git status --short | wc -l && git log --format=%s | tr '\\n' .", "third.second.")
	m.prints(m.first, `python3 -c 'import os; print(*sorted(os.listdir("/srv/work")))'`, ".git a.c")

	// A package comes by one node, is upgraded by another, and goes by the third. Users have cron jobs.
	m.run(m.first, "useradd -m -s /bin/sh ann && echo '* * * * * date >>ticks' | crontab -u ann -")
	one := strings.ReplaceAll(makePackage, "\n", " ")
	m.run(second, one)
	m.run(third, strings.ReplaceAll(strings.ReplaceAll(one, "Version: 1", "Version: 2"), "hello", "welcome"))
	m.prints(second, "greet | cut -d' ' -f1", "welcome")
	m.run(m.first, "dpkg --purge greet")
	m.run(third, "! ls /usr/bin/greet")
	m.until(second, "ls /home/ann", "ticks")
}

// TestMachinesNewKernel: a machine without a disk upgrades the kernel. The first node restarts with it while the
// others go on, and who starts afterwards has it, too.
func TestMachinesNewKernel(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	newer := vmtest.CloudKernel(t)
	image, err := os.ReadFile(newer.Package(t)) // as a file: the archive of another release has other kernels
	testkit.Must(t, err)
	m, disk := newSite(t, site{root: config.RootNFS, open: true, count: 3, voters: 3, kernel: vmtest.OlderKernel,
		packages: []string{"kmod linux-base initramfs-tools"}, files: map[string]string{"srv/kernel.deb": string(image)}})
	menu := t.TempDir()
	choose := func() { // as a boot loader would
		testkit.Must(t, errors.Join(put(m.kernel.ELF, menu+"/kernel"), put(m.initrd, menu+"/initrd")))
	}
	choose()
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Kernel, s.Initrd = menu+"/kernel", menu+"/initrd" })
	second, third := m.three()

	m.run(m.first, "mkdir -p /etc/initramfs-tools/conf.d && echo MODULES=dep >/etc/initramfs-tools/conf.d/dep") // of the root's disk
	m.begins(third, aptInstall+"/srv/kernel.deb")
	m.ends(third)
	m.run(m.first, "lsinitramfs /boot/initrd.img-"+newer.Version+" | grep fsck.ext4")

	m.begins(second, `(i=0; until [ -e /srv/enough ]; do echo $((++i)) >>/srv/count && sleep 1 || exit; done; seq $i | cmp - /srv/count)`)
	m.first.Type("ssi poweroff")
	m.first.Off()
	m.bootWith(newer)
	choose()
	m.first.Start()
	m.logIn(m.first)
	m.sees(m.first, 1, "UP")
	m.prints(m.first, "uname -r", newer.Version)
	m.run(m.first, "touch /srv/enough")
	m.ends(second)

	m.until(m.first, "sleep 5; dmesg | grep op=netboot", "the init node has the new boot files")
	n := 3
	if m.word(m.first, `ssi cluster | awk '$4 == "init" {print $1}'`) == "3" { // that one is to boot the other
		n, third = 2, second
	}
	third.Cut()
	m.sees(m.first, n, "DOWN")
	third.Start()
	m.rooted(n)
	m.shell(third)
	m.prints(third, "uname -r", newer.Version)
	m.run(third, "ip link add d0 type dummy")
}

// begins has a machine do something that takes minutes; ends waits for it.
func (m *machines) begins(on *vmtest.Machine, command string) {
	m.t.Helper()
	m.run(on, "rm -f /tmp/status; ( ("+command+"; echo ended $? >/tmp/status) </dev/null >/tmp/said 2>&1 & )")
}

func (m *machines) ends(on *vmtest.Machine) {
	m.t.Helper()
	began := time.Now()
	for {
		out, _ := on.Run("sleep 2; cat /tmp/status 2>&1")
		switch {
		case strings.Contains(out, "ended 0"):
			return
		case strings.Contains(out, "ended"), time.Since(began) > workTime:
			m.t.Fatalf("%s: %s:\n%s", on.Name(), out, m.run(on, "tail -n 30 /tmp/said"))
		}
	}
}
