package upgrade_test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesUpgrade: PID 1 is replaced twice on a machine with a disk and on a diskless one, while console logins
// and systemd services keep running. Both machines then boot the new binary.
func TestMachinesUpgrade(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Services: true, Unencrypted: true, Count: 2, Voters: 1})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Memory = 1024 })
	m.InitClusterInCFS()
	second := m.NetbootNode(2, func(s *vm.Spec) { s.Memory = 768 }) // its copies of the binary are in memory
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.OpenShell(second)
	m.WaitOutput(second, "systemctl is-system-running", "running")
	cron := m.LastLine(m.First, "pgrep -ox cron")
	const mark = "tail -c 4 /sbin/ssi" // bytes appended to a binary are not loaded
	for _, round := range []struct{ mark, times string }{{"one", "2"}, {"two", "4"}} {
		m.Must(m.First, "cd /run; cp /sbin/ssi new; echo "+round.mark+" >>new; sha256sum new >SHA256SUMS")
		t.Log(m.Must(m.First, "ssi upgrade new"))
		for _, on := range []*vmtest.Machine{m.First, second} {
			m.ExpectLine(on, mark, round.mark)
			m.WaitOutput(on, "echo $(dmesg | grep -c 're-executed') inits", round.times+" inits")
		}
		m.Must(second, "mountpoint /sbin/ssi")
		m.WaitOutput(m.First, "ssi doctor --cluster | grep -q version || echo all $?", "all 1")
		m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67: it has made a new initramfs
		t.Log(m.Must(second, round.mark+"=$(($(stat -fc '%f*%S' /sbin/ssi))); df /sbin/ssi"))
	}
	// Processes may keep the binary that the node booted, but upgrades do not accumulate copies.
	m.Must(second, "test $((one - two)) -lt $(($(stat -c %s /sbin/ssi) / 2))")
	m.ExpectLine(second, "pgrep -ox cron", cron)
	second.Type("ssi reboot")
	second.Off()
	second.Start()
	m.OpenShell(second)
	m.WaitOutput(second, mark, "two")
	m.RebootFirst()
	m.ExpectLine(m.First, mark, "two")
}
