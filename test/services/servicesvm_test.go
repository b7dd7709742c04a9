package services_test

import (
	"fmt"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesServices: Debian's services run under its systemd on the first node. A diskless machine runs only the
// per-node services.
func TestMachinesServices(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := harness.StartSite(t, harness.Site{Root: config.RootNFS, Services: true, Udev: true, Unencrypted: true, Count: 2, Voters: 1})
	m.WaitOutput(m.First, "ssi services systemctl is-active ssh cron | sort -u", "active")
	m.Must(m.First, `printf '[X-SSI]\nPlace=any\nAddress=10.55.0.50/24\n[Service]\nExecStart=/bin/sleep 98765\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/probe.service && systemctl enable probe`)
	m.InitCluster()
	m.WaitNetboot()
	second := m.NetbootNode(2)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.WaitOutput(m.First, "ssi onnode 2 ssi services systemctl is-active ssh", "active")
	m.WaitOutput(m.First, "ssi onnode 2 systemctl is-system-running", "running")

	m.ExpectLine(m.First, "ssi onnode 2 sh -c 'udevadm settle; ls /sys/class/net' | cat", "eth0") // not renamed

	// One list of services and one journal for both.
	m.WaitOutput(m.First, "ssi service ls --all | awk '$1 == \"ssh\" {print $2}'", "1,2")
	m.WaitOutput(m.First, `ssi journal -u ssh | awk '/ssh/ {print $4}' | sort -u | wc -l`, "2")

	// cron runs on the first node only, and systemctl says so everywhere.
	m.ExpectLine(m.First, "ssi onnode 2 ssi services pgrep -x cron || echo none", "none")
	m.ExpectLine(m.First, "ssi onnode 2 systemctl is-active cron", "active")

	// A service with a placement runs only there. If its node is isolated, that node stops it before it fails over.
	m.ExpectLine(m.First, "ssi service move probe 2", "probe runs on node 2.")
	const runs = "ssi services pgrep -f 'sleep 9876[5]' >/dev/null && echo runs || echo none"
	m.WaitOutput(m.First, `ssi onnode 2 sh -c "`+runs+`"`, "runs")
	m.ExpectLine(m.First, runs, "none")
	m.ExpectLine(m.First, "systemctl is-active probe", "active")
	m.Must(m.First, "systemctl stop probe")
	m.ExpectLine(m.First, `ssi onnode 2 sh -c "`+runs+`"`, "none")
	m.Must(m.First, "systemctl start probe")
	second.Link(0, false)
	second.Say("stopped services that another node may take over")
	m.WaitOutput(m.First, runs, "runs")
	m.ExpectLine(m.First, "ip -4 -o addr | grep -c 10.55.0.50/32", "1") // its address has come along

	// systemctl works after systemd re-executes.
	m.Must(m.First, "systemctl restart cron && systemctl daemon-reexec")
	m.WaitOutput(m.First, "ssi onnode 1 systemctl is-active cron", "active")

	// With or without a disk, a crash of systemd causes no reboot, but its shutdown shuts down the machine.
	const boot = "cat /proc/sys/kernel/random/boot_id"
	second.Link(0, true)
	m.WaitOutput(m.First, "ssi onnode 2 systemctl is-active ssh", "active")
	boots := []string{m.LastLine(m.First, boot), m.LastLine(m.First, "ssi onnode 2 "+boot)}
	m.Must(m.First, "ssi onnode 2 kill -ABRT 1; true")
	second.Say("; restarting it")
	m.WaitOutput(m.First, "ssi onnode 2 systemctl is-active ssh", "active")
	m.ExpectLine(m.First, "ssi onnode 2 "+boot, boots[1])
	m.Must(m.First, "ssi onnode 2 systemctl poweroff; true")
	second.Off()
	m.First.Type("kill -ABRT 1")
	m.LogIn(m.First)
	m.WaitOutput(m.First, "systemctl is-active cron", "active")
	m.ExpectLine(m.First, boot, boots[0])
	m.First.Type("ssi services systemctl poweroff")
	m.First.Off()
}

// witnessUnit is a service that notes when it is stopped.
const witnessUnit = `[Service]
ExecStart=/bin/sleep 98765
ExecStop=/bin/sh -c 'echo stopped >>/root/stops'
[Install]
WantedBy=multi-user.target
`

// TestMachineEndings: however a shutdown is requested, services stop cleanly, the root is left clean, and the machine
// takes the requested action.
func TestMachineEndings(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := harness.StartSite(t, harness.Site{Services: true, Count: 1, Voters: 1,
		Files: map[string]string{"etc/systemd/system/witness.service": witnessUnit}})
	on := m.First
	m.InitCluster()
	m.WaitOutput(on, "systemctl enable --now witness && echo enabled", "enabled")
	typed := func(line string) func() { return func() { on.Type(line) } }
	const files = "/var/lib/ssi/netboot/"
	for i, way := range []struct {
		ask  func()
		does string // the kernel's message
	}{
		{func() { testkit.Must(t, on.PowerDown(t.Context())) }, "Power down"},
		{func() { testkit.Must(t, on.CtrlAltDel(t.Context())) }, "Restarting system"},
		{typed("telinit 6"), "Restarting system"},
		{typed("ssi reboot --kernel " + files + "vmlinuz --initrd " + files + "initrd.img"), "Starting new kernel"},
	} {
		m.Must(on, "dmesg -n 6")
		way.ask()
		on.Say(way.does)
		if way.does != "Starting new kernel" {
			on.Off()
			on.Start()
		}
		m.LogIn(on)
		m.WaitOutput(on, "systemctl is-active witness", "active")
		m.ExpectLine(on, "wc -l </root/stops", fmt.Sprint(i+1))
		m.Must(on, "! dmesg | grep -i 'recovery required'")
	}
}
