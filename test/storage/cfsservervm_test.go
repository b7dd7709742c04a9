package storage_test

import (
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesMoveServer: a disk goes to and fro between two kernels, each of which has old blocks of it in its cache.
func TestMachinesMoveServer(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	data := harness.EmptyDisk(t)
	data.Shared = true
	shared := func(s *vm.Spec) { s.Disks = append(s.Disks, data) }
	count := strings.NewReplacer("0.01", "0.2", "/srv/", "/srv/d/").Replace(harness.CounterScript)
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Count: 2, Voters: 1,
		Files: map[string]string{"usr/local/bin/count": "#!/bin/sh -e\n" + count + "\n"}})
	m.First = m.StartInstalled("first", 1, disk, shared)
	m.InitClusterInCFS()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67
	m.NetbootNode(2, shared).Start()
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.WaitOutput(m.First, "ssi onnode 2 ls /dev", "vda")

	m.Must(m.First, "mkdir /srv/d && mount /dev/vdb /srv/d")
	m.WaitOutput(m.First, "ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	for _, cache := range []string{"1 sh -c 'exec 5</dev/vdb", "2 sh -c 'exec 5</dev/vda"} { // cached while open
		m.Must(m.First, "ssi onnode "+cache+"; head -c 16M <&5 >/dev/null; setsid -f sleep 9999 </dev/null >/dev/null 2>&1'")
	}
	m.Must(m.First, ": >/srv/d/count; setsid -f sh -c 'count; echo status $?' >/run/counted 2>&1")
	for _, to := range []string{"2", "1", "2"} {
		m.ExpectLine(m.First, "ssi cfs move /srv/d "+to, "Node "+to+" serves /srv/d.")
		before := m.LastLine(m.First, "wc -l </srv/d/count")
		m.WaitOutput(m.First, "test $(ssi onnode 2 cat /srv/d/count | wc -l) -gt "+before+" && echo more", "more")
	}
	m.Must(m.First, "touch /run/enough")
	m.WaitOutput(m.First, "cat /run/counted", "status 0")
	m.Must(m.First, "ssi onnode 2 sh -c 'seq "+m.LastLine(m.First, "head -n 1 /run/counted")+" | cmp - /srv/d/count && umount /srv/d'")
	checkImage(t, data.Path)
}
