package test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// TestMachinesUpgrade: the PID 1 of a machine with a disk and of one without are replaced, twice, while a login on each
// console and systemd's services go on. Both start with the new program afterwards.
func TestMachinesUpgrade(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := newSite(t, site{root: config.RootCFS, services: true, open: true, count: 2, voters: 1})
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Memory = 1024 })
	m.foundInCFS()
	second := m.node(2)
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.until(m.first, "ssi onnode 2 "+rootKind, "fuse.cfs")
	m.shell(second)
	m.until(second, "systemctl is-system-running", "running")
	cron := m.word(m.first, "pgrep -ox cron")
	const mark = "tail -c 4 /sbin/ssi" // what follows a program is not loaded
	for _, round := range []struct{ mark, times string }{{"one", "2"}, {"two", "4"}} {
		m.run(m.first, "cd /run; cp /sbin/ssi new; echo "+round.mark+" >>new; sha256sum new >SHA256SUMS")
		t.Log(m.run(m.first, "ssi upgrade new"))
		for _, on := range []*vmtest.Machine{m.first, second} {
			m.prints(on, mark, round.mark)
			m.until(on, "echo $(dmesg | grep -c 'executed anew') inits", round.times+" inits")
		}
		m.run(second, "mountpoint /sbin/ssi")
		m.until(m.first, "ssi doctor --cluster | grep -q version || echo all $?", "all 1")
		m.until(m.first, "cat /proc/net/udp", "0043") // port 67: it has made a new initramfs
	}
	m.prints(second, "pgrep -ox cron", cron)
	second.Type("ssi reboot")
	second.Off()
	second.Start()
	m.shell(second)
	m.until(second, mark, "two")
	m.restart()
	m.prints(m.first, mark, "two")
}
