package test

import (
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// TestMachinesMoveServer: a disk goes to and fro between two kernels, each of which has old blocks of it in its cache.
func TestMachinesMoveServer(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	data := emptyDisk(t)
	data.Shared = true
	shared := func(s *vm.Spec) { s.Disks = append(s.Disks, data) }
	count := strings.NewReplacer("0.01", "0.2", "/srv/", "/srv/d/").Replace(counting)
	m, disk := newSite(t, site{root: config.RootCFS, count: 2, voters: 1,
		files: map[string]string{"usr/local/bin/count": "#!/bin/sh -e\n" + count + "\n"}})
	m.first = m.installed("first", 1, disk, shared)
	m.foundInCFS()
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.until(m.first, "cat /proc/net/udp", "0043") // port 67
	m.node(2, shared).Start()
	m.until(m.first, "ssi onnode 2 "+rootKind, "fuse.cfs")
	m.until(m.first, "ssi onnode 2 ls /dev", "vda")

	m.run(m.first, "mkdir /srv/d && mount /dev/vdb /srv/d")
	m.until(m.first, "ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	for _, cache := range []string{"1 sh -c 'exec 5</dev/vdb", "2 sh -c 'exec 5</dev/vda"} { // it lasts while that is open
		m.run(m.first, "ssi onnode "+cache+"; head -c 16M <&5 >/dev/null; setsid -f sleep 9999 </dev/null >/dev/null 2>&1'")
	}
	m.run(m.first, ": >/srv/d/count; setsid -f sh -c 'count; echo status $?' >/run/counted 2>&1")
	for _, to := range []string{"2", "1", "2"} {
		m.prints(m.first, "ssi cfs move /srv/d "+to, "Node "+to+" serves /srv/d.")
		before := m.word(m.first, "wc -l </srv/d/count")
		m.until(m.first, "test $(ssi onnode 2 cat /srv/d/count | wc -l) -gt "+before+" && echo more", "more")
	}
	m.run(m.first, "touch /run/enough")
	m.until(m.first, "cat /run/counted", "status 0")
	m.run(m.first, "ssi onnode 2 sh -c 'seq "+m.word(m.first, "head -n 1 /run/counted")+" | cmp - /srv/d/count && umount /srv/d'")
	checkImage(t, data.Path)
}
