package test

import (
	"fmt"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
)

// TestMachinesServices: the services of Debian run under its own systemd on the first node, and on a machine without a
// disk those that belong on every node.
func TestMachinesServices(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := newMachinesOf(t, site{root: config.RootNFS, services: true, udev: true, open: true, count: 2, voters: 1})
	m.until(m.first, "ssi services systemctl is-active ssh cron | sort -u", "active")
	m.run(m.first, `printf '[X-SSI]\nPlace=any\nAddress=10.55.0.50/24\n[Service]\nExecStart=/bin/sleep 98765\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/probe.service && systemctl enable probe`)
	m.found()
	m.boots()
	second := m.node(2)
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.until(m.first, "ssi onnode 2 ssi services systemctl is-active ssh", "active")
	m.until(m.first, "ssi onnode 2 systemctl is-system-running", "running")

	m.prints(m.first, "ssi onnode 2 sh -c 'udevadm settle; ls /sys/class/net' | cat", "eth0") // as ssi knows it

	// One list of services and one journal for both.
	m.until(m.first, "ssi service ls --all | awk '$1 == \"ssh\" {print $2}'", "1,2")
	m.until(m.first, `ssi journal -u ssh | awk '/ssh/ {print $4}' | sort -u | wc -l`, "2")

	// cron runs on the first node only, and systemctl says so everywhere.
	m.prints(m.first, "ssi onnode 2 ssi services pgrep -x cron || echo none", "none")
	m.prints(m.first, "ssi onnode 2 systemctl is-active cron", "active")

	// What has a place runs there and nowhere else, also after its node has lost the others: that ends it first.
	m.prints(m.first, "ssi service move probe 2", "probe runs on node 2.")
	const runs = "ssi services pgrep -f 'sleep 9876[5]' >/dev/null && echo runs || echo none"
	m.until(m.first, `ssi onnode 2 sh -c "`+runs+`"`, "runs")
	m.prints(m.first, runs, "none")
	m.prints(m.first, "systemctl is-active probe", "active")
	m.run(m.first, "systemctl stop probe")
	m.prints(m.first, `ssi onnode 2 sh -c "`+runs+`"`, "none")
	m.run(m.first, "systemctl start probe")
	second.Link(0, false)
	second.Say("services that another node may start have ended here")
	m.until(m.first, runs, "runs")
	m.prints(m.first, "ip -4 -o addr | grep -c 10.55.0.50/32", "1") // its address has come along

	// systemctl works after systemd was executed anew.
	m.run(m.first, "systemctl restart cron && systemctl daemon-reexec")
	m.until(m.first, "ssi onnode 1 systemctl is-active cron", "active")

	// A crash of systemd costs no reboot, with a disk or without, and its end is that of the machine.
	const boot = "cat /proc/sys/kernel/random/boot_id"
	second.Link(0, true)
	m.until(m.first, "ssi onnode 2 systemctl is-active ssh", "active")
	boots := []string{m.word(m.first, boot), m.word(m.first, "ssi onnode 2 "+boot)}
	m.run(m.first, "ssi onnode 2 kill -ABRT 1; true")
	second.Say("it is started again")
	m.until(m.first, "ssi onnode 2 systemctl is-active ssh", "active")
	m.prints(m.first, "ssi onnode 2 "+boot, boots[1])
	m.run(m.first, "ssi onnode 2 systemctl poweroff; true")
	second.Off()
	m.first.Type("kill -ABRT 1")
	m.logIn(m.first)
	m.until(m.first, "systemctl is-active cron", "active")
	m.prints(m.first, boot, boots[0])
	m.first.Type("ssi services systemctl poweroff")
	m.first.Off()
}

// witnessUnit is a service that notes when it is stopped.
const witnessUnit = `[Service]
ExecStart=/bin/sleep 98765
ExecStop=/bin/sh -c 'echo stopped >>/root/stops'
[Install]
WantedBy=multi-user.target
`

// TestMachineEndings: however the end of a machine is asked for, its services stop in order, its root is left clean, and
// it does what was asked.
func TestMachineEndings(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := newMachinesOf(t, site{services: true, count: 1, voters: 1,
		files: map[string]string{"etc/systemd/system/witness.service": witnessUnit}})
	on := m.first
	m.found()
	m.until(on, "systemctl enable --now witness && echo enabled", "enabled")
	typed := func(line string) func() { return func() { on.Type(line) } }
	const files = "/var/lib/ssi/netboot/"
	for i, way := range []struct {
		ask  func()
		does string // as the kernel says
	}{
		{func() { testkit.Must(t, on.PowerDown(t.Context())) }, "Power down"},
		{func() { testkit.Must(t, on.CtrlAltDel(t.Context())) }, "Restarting system"},
		{typed("telinit 6"), "Restarting system"},
		{typed("ssi reboot --kernel " + files + "vmlinuz --initrd " + files + "initrd.img"), "Starting new kernel"},
	} {
		m.run(on, "dmesg -n 6")
		way.ask()
		on.Say(way.does)
		if way.does != "Starting new kernel" {
			on.Off()
			on.Start()
		}
		m.logIn(on)
		m.until(on, "systemctl is-active witness", "active")
		m.prints(on, "wc -l </root/stops", fmt.Sprint(i+1))
		m.run(on, "! dmesg | grep -i 'recovery required'")
	}
}
