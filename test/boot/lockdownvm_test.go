package boot_test

import (
	"context"
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// tourScript starts a program here, and has it answer on node 2 and back home.
const tourScript = `#!/bin/bash -e
coproc cat
for n in 2 1; do
	said=$(ssi migrate $n $COPROC_PID 2>&1) || echo "$said" # without the progress lines
	echo answer >&${COPROC[1]}; read -u ${COPROC[0]}
	echo -n "$REPLY on $(ssi where_pid $COPROC_PID), "
done
echo done
`

// TestMachinesLockdown: a node whose kernel is locked down, as under Secure Boot, works. Machines recover from panics.
func TestMachinesLockdown(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Direct: true, Count: 2, Voters: 1,
		Files: map[string]string{"srv/tour": tourScript}})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Append = strings.Replace(s.Append, " panic=-1", "", 1) })
	m.InitClusterInCFS()
	second := m.DirectNode(2, func(s *vm.Spec) {
		s.Append, s.Extra = "lockdown=integrity ssi.watchdog=60 panic=0", []string{"-device", "i6300esb"}
	})
	second.Start()
	m.Must(m.First, "dmesg -n 1")
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	check := func(command string) {
		t.Helper()
		if out, status := m.First.Run(command); status != 0 {
			t.Errorf("%s: status %d: %s", command, status, out)
		}
	}
	works := func() {
		t.Helper()
		check("echo one >/srv/file; ssi onnode 2 sed -i s/one/two/ /srv/file; grep -x two /srv/file")
		check(`/srv/tour | tee /dev/stderr | grep -x "answer on 2, answer on 1, done"`)
	}
	works()
	// Sharing a segment loads the BPF program that guards it.
	check(`ssi onnode 2 perl -e 'defined shmget(77, 4096, 01600) or die $!' && perl -e 'shmwrite(shmget(77, 0, 0), "shared", 0, 6) or die $!'`)
	check(`ssi onnode 2 perl -le 'shmread(shmget(77, 0, 0), $s, 0, 6) or die $!; print $s' | grep -x "shared"`)
	check("ssi onnode 2 ssi localview sh -c 'ls -l /proc/[0-9]*/fd 2>&1' | grep -m 1 'bpf.link'")
	check("ssi onnode 2 sh -ec 'tc qdisc add dev lo root netem; tc qdisc del dev lo root; modprobe drbd'")
	check("ssi onnode 2 ssi doctor >/srv/doctor; grep -E '^ok +kernel +lockdown +integrity' /srv/doctor && grep -E '^ok +kernel +stacks' /srv/doctor")
	check("! ssi onnode 2 dmesg | grep Lockdown: | grep -v hibernation") // the kernel logs what it refuses
	check("cp /boot/vmlinuz-* /srv/changed; printf x | dd of=/srv/changed bs=1 seek=1000000 conv=notrunc")
	if out, status := m.First.Run("ssi onnode 2 ssi reboot --kernel /srv/changed"); status == 0 || !strings.Contains(out, "a signature is required") {
		t.Errorf("kexec of a changed kernel: status %d: %s", status, out)
	}

	check("ssi onnode 2 sh -ec 'mount -t securityfs none /sys/kernel/security; echo confidentiality >/sys/kernel/security/lockdown'")
	check("ssi onnode 2 ssi doctor | grep -E '^warn +kernel +lockdown +confidentiality'")
	works()

	// With panic=0 the kernel would wait forever, so the watchdog resets the machine.
	m.Must(m.First, "ssi onnode 2 setsid -f sh -c 'until [ -e /srv/crash ]; do sleep 1; done; echo c >/proc/sysrq-trigger' </dev/null >/dev/null 2>&1; touch /srv/crash")
	second.Say(`Kernel panic`)
	ctx, cancel := context.WithTimeout(t.Context(), vmtest.Patience)
	defer cancel()
	testkit.Must(t, second.Event(ctx, "WATCHDOG"))
	second.Off()

	m.First.Type("echo c >/proc/sysrq-trigger")
	m.First.Say(`Rebooting in 10 seconds`)
	m.First.Off()
}
