package boot_test

import (
	"os/exec"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// redisClient adds numbers to a set, and notes in the root those that were acknowledged.
const redisClient = `#!/bin/sh -e
exec 3>>/srv/acknowledged; i=0
until [ -e /run/enough ]; do
	i=$((i+1)); if [ "$(timeout 20 redis-cli -h 10.55.0.50 sadd all $i 2>&1)" = 1 ]; then echo $i >&3; fi; sleep 1
done
`

// durableRedis makes Debian's redis service sync each write and move together with an address. It removes unneeded
// files, because copying the root is slow on emulated CPUs.
const durableRedis = `cd "$0"; printf 'appendonly yes\nappendfsync always\nbind 0.0.0.0\nprotected-mode no\n' >>etc/redis/redis.conf
mkdir etc/systemd/system/redis-server.service.d
printf '[Service]\nTimeoutStartSec=600\n[X-SSI]\nPlace=any\nAddress=10.55.0.50/24\n' >etc/systemd/system/redis-server.service.d/ssi.conf
rm -rf usr/share/doc usr/share/man usr/share/locale usr/share/zoneinfo usr/share/perl usr/lib/*/perl usr/lib/*/gconv \
	etc/systemd/system/*.wants/[!r]* usr/bin/perl* usr/bin/ssh* usr/lib/openssh usr/lib/apt usr/lib/*/libapt* usr/share/bash-completion \
	usr/lib/*/xtables var/lib/dpkg/info usr/lib/systemd/system-generators usr/lib/systemd/system/sysinit.target.wants \
	usr/lib/systemd/system/multi-user.target.wants/systemd-*
sed -i -E '/^(Private|Protect|Restrict|ReadWrite|ReadOnly|SystemCall|NoExec|ExecPaths)/d' usr/lib/systemd/system/redis-server.service
sed -i /pam_systemd/d etc/pam.d/*`

// TestMachinesLoseTheFirst: the leader, which serves the root, DHCP and a busy database, loses power. The machines
// that it booted take over. It returns as a client and as the second leg of the root's mirror.
func TestMachinesLoseTheFirst(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	began := time.Now()
	step := func(what string) { t.Log(time.Since(began).Round(time.Second), what) }
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Services: true, Unencrypted: true, Count: 3, Voters: 3,
		ExtraPackages: "drbd-utils,redis-server",
		Settings:      `storage = [{dir = "/", kind = "mirror", servers = [1, 2], devices = ["/dev/vdb", "/dev/vda"]}]`,
		Files:         map[string]string{"usr/local/bin/client": redisClient},
		Prepare:       func(root string) error { return exec.Command("sh", "-ec", durableRedis, root).Run() }})
	withLeg := func(s *vm.Spec) {
		s.Memory, s.Disks = 1024, append(s.Disks, vm.Disk{Path: harness.BlankImage(t, 256<<20)})
	}
	m.First = m.StartInstalled("first", 1, disk, withLeg)
	m.InitClusterInCFS()
	step("the root is on the mirror")
	m.WaitOutput(m.First, harness.SlowPoll+"redis-cli -h 10.55.0.50 ping", "PONG")

	second, third := m.NetbootNode(2, withLeg), m.NetbootNode(3)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2; ssi addnode 52:54:00:55:00:03 --node 3 --args ssi.services=false")
	m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67
	second.Start()
	m.WaitOutput(m.First, harness.SlowPoll+"cat /proc/drbd", "ds:UpToDate/UpToDate") // one thing at a time, or leases are lost
	step("the legs are in sync")
	third.Start()
	for _, n := range []string{"2", "3"} {
		m.WaitOutput(m.First, harness.SlowPoll+"ssi onnode "+n+" "+harness.RootTypeCommand, api.KindCFS)
		m.WaitOutput(m.First, "ssi onnode "+n+" ls /var/lib/ssi/netboot", "undionly.kpxe")
	}
	m.OpenShell(third)
	m.WaitOutput(m.First, harness.SlowPoll+"ssi onnode 2 systemctl is-active multi-user.target", "active")
	m.WaitOutput(m.First, "ssi mounts", "in sync")
	m.WaitOutput(m.First, "ssi cluster | grep -c voter", "3")
	step("three nodes")
	works := func() {
		t.Helper()
		before := m.LastLine(third, "touch /srv/acknowledged; wc -l </srv/acknowledged")
		m.WaitOutput(third, harness.SlowPoll+"test $(wc -l </srv/acknowledged) -gt $(("+before+"+2)) && echo more", "more")
	}
	m.Must(third, "setsid -f sh -c 'client; echo status $?' >/run/client 2>&1")
	works()
	m.ExpectLine(m.First, `ssi cluster | grep '^1 .* init ' && ssi localview pgrep -x redis-server && grep ro:Primary /proc/drbd; echo all=$?`, "all=0")

	m.First.Cut()
	step("power cut")
	m.WaitState(third, 1, "DOWN")
	m.Must(third, "echo meanwhile >/etc/motd; sync /etc/motd")
	step("the root takes writes")
	works()
	step("the database takes writes")
	fourth := m.NetbootNode(4)
	m.Must(third, "ssi addnode 52:54:00:55:00:04 --node 4 --args 'ssi.services=false ssi.capable=false'")
	fourth.Start()
	m.WaitOutput(third, harness.SlowPoll+"ssi onnode 4 cat /etc/motd", "meanwhile")
	fourth.Cut()
	step("a new machine has booted")

	m.First.Start()
	m.LogIn(m.First)
	m.WaitOutput(third, harness.SlowPoll+"ssi onnode 1 cat /etc/motd", "meanwhile")
	m.WaitOutput(third, harness.SlowPoll+"ssi mounts", "in sync")
	m.Must(third, "ssi onnode 1 grep 'ro:Secondary/Primary ds:UpToDate/UpToDate' /proc/drbd")
	step("the first is back")
	m.ExpectLine(third, "ssi cfs move / 1", "Node 1 serves /.")
	works()
	m.Must(third, "touch /run/enough")
	m.WaitOutput(third, harness.SlowPoll+"cat /run/client", "status 0")
	if lost := m.LastLine(third, "redis-cli -h 10.55.0.50 smembers all >/run/stored && grep -vxFf /run/stored /srv/acknowledged | wc -l"); lost != "0" {
		t.Errorf("%s acknowledged writes are lost", lost)
	}
}
