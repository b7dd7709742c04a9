package storage_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// counters is a script whose first argument is one of its functions. SQLite, redis, PostgreSQL and git count in /srv/d,
// and note in /run/NAME what was acknowledged. While /run/rest is there they leave the processor to others.
const counters = `#!/bin/bash -e
cd /srv/d
export PATH=$(echo /usr/lib/postgresql/*/bin):$PATH EMAIL=a@a
all="sqlite redis postgres git"
pg() { setpriv --reuid=postgres --regid=postgres --clear-groups "$@"; }
sql() { psql -U postgres -h /tmp -qAt -v ON_ERROR_STOP=1 "$@"; }
redis() { redis-cli -s /run/redis.sock "$@"; }
start() {
	redis-server --dir . --port 0 --unixsocket /run/redis.sock --appendonly yes --appendfsync always --daemonize yes
	pg pg_ctl -s -D pg -l pg/log -o '-k /tmp -h "" -B 512' -t 300 start
	until [ "$(redis ping 2>&1)" = PONG ]; do sleep 1; done
}
stop() { redis shutdown; pg pg_ctl -s -D pg -t 300 stop; while [ -e /run/redis.sock ]; do sleep 1; done; }
count() {
	trap 'echo $1 has failed at $i >>/run/errors' EXIT
	case $1 in
	sqlite) coproc sqlite3 -bail db ;;
	postgres) coproc sql ;;
	redis) coproc redis ;;
	esac
	for ((i = 1; ; i++)); do
		while [ -e /run/rest ]; do sleep 2; done
		[ ! -e /run/enough ] || break
		case $1 in
		git) echo $i >repo/n; git -C repo -c core.fsync=all -c maintenance.auto=false commit -qam $i ;;
		redis) echo incr n >&${COPROC[1]} ;;
		*) echo "insert into t values($i); select max(i) from t;" >&${COPROC[1]} ;;
		esac
		if [ $1 != git ]; then read -u ${COPROC[0]}; [ "$REPLY" = $i ]; fi
		echo $i >>/run/$1
	done
	trap - EXIT
}
begin() {
	start; sql -c 'create table t(i int primary key)'; sqlite3 db 'create table t(i int primary key)'
	git init -q --template= repo; touch repo/n; git -C repo add n
	for name in $all; do : >/run/$name; setsid -f flock -s /run/counting $0 count $name &>>/run/errors </dev/null; done
}
sound() { ! grep . /run/errors; }
progress() {
	rm -f /run/rest; : >/run/now
	for name in $all; do until [ /run/$name -nt /run/now ]; do sound; sleep 1; done; done
}
end() { touch /run/enough; rm -f /run/rest; flock /run/counting true; sound; stop; }
acknowledged() { echo $(cd /run; tail -qn 1 $all); }
stored() {
	pg pg_checksums -D pg; start; [ $(sqlite3 db 'pragma integrity_check') = ok ]; git -C repo fsck --no-progress
	rows='select count(*) from t'
	echo $(sqlite3 db "$rows"; redis get n; sql -c "$rows"; git -C repo rev-list --count HEAD)
	stop
}
"$@"
`

// reservedSite is two machines that share a disk with reservations. The first has the root, the only vote and the
// programs. The second serves /srv/d until it fails.
type reservedSite struct {
	*harness.Machines
	second *vmtest.Machine
	target *vmtest.Target
	image  string
}

// startReservedSite starts both; the first has a disk without reservations, too.
func startReservedSite(t *testing.T) reservedSite {
	t.Helper()
	image := t.TempDir() + "/image"
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Direct: true, Count: 3, Voters: 1,
		ExtraPackages: "git,postgresql,redis-server,sqlite3",
		Settings:      `storage = [{dir = "/srv/d", kind = "shared", servers = [1, 2]}]`,
		Files:         map[string]string{"usr/local/bin/counters": counters},
		Prepare: func(root string) error { // initdb would take an emulated processor minutes
			out, err := exec.Command("sh", "-ec", `chroot "$0" sh -ec 'install -d -o postgres /srv/d/pg
setpriv --reuid=postgres --regid=postgres --clear-groups /usr/lib/postgresql/*/bin/initdb -kN --no-locale /srv/d/pg'
mke2fs -qt ext4 -b 4096 -L shared -E lazy_itable_init=0 -d "$0/srv/d" "$1" 512M; rm -r "$0/srv/d/pg"`,
				root, image).CombinedOutput()
			if err != nil {
				return fmt.Errorf("make the shared disk: %w: %s", err, out)
			}
			return nil
		}})
	s := reservedSite{Machines: m, target: m.Target(image), image: image}
	m.First = m.StartInstalled("first", 1, disk, s.target.Attach, func(s *vm.Spec) {
		s.Memory, s.Disks = 1024, append(s.Disks, harness.EmptyDisk(t))
	})
	m.Must(m.First, "dmesg -n 1")
	m.InitClusterInCFS()
	s.second = m.DirectNode(2, s.target.Attach)
	s.second.Start()
	s.second.Say("msg=serving")
	return s
}

// heldBy waits until the SCSI target reports that only this machine can write or, if on is nil, that all can.
func (s reservedSite) heldBy(on *vmtest.Machine) {
	s.T.Helper()
	want, count := "", 0
	if on != nil {
		want, count = on.Name(), 1
	}
	for end := time.After(vmtest.Patience); ; {
		holder, registered := s.target.Reservation()
		if holder == want && len(registered) == count {
			return
		}
		select {
		case <-end:
			status, _ := s.First.Run("ssi status")
			s.T.Fatalf("%q holds the disk, not %q, and %q are registered\n%s", holder, want, registered, status)
		case <-time.After(time.Second):
		}
	}
}

func (s reservedSite) mount() {
	s.T.Helper()
	s.Must(s.First, "mount -o noatime LABEL=shared /srv/d")
	s.heldBy(s.First)
	s.WaitOutput(s.First, "findmnt -no FSTYPE /srv/d", api.KindCFS)
}

func (s reservedSite) unmount() {
	s.T.Helper()
	s.Must(s.First, "umount /srv/d")
	s.heldBy(nil)
	checkImage(s.T, s.image)
}

// handOver has the second machine serve the disk, as soon as it can.
func (s reservedSite) handOver() {
	s.T.Helper()
	s.WaitOutput(s.First, "ssi cfs move /srv/d 2", "Node 2 serves")
	s.heldBy(s.second)
}

// TestMachinesTakeover: a SCSI target fences a disk's server, which is frozen once and loses power at random
// SSI_TEST_KILLS times. No program sees an error, and the disk has each increment exactly once.
func TestMachinesTakeover(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	kills, err := strconv.Atoi(cmp.Or(os.Getenv("SSI_TEST_KILLS"), "2"))
	testkit.Must(t, err)
	began := time.Now()
	step := func(what ...any) { t.Log(time.Since(began).Round(time.Second), what) }
	s := startReservedSite(t)

	step("a disk without reservations")
	s.Must(s.First, "mount /dev/vdb /srv/d")
	s.WaitOutput(s.First, "ssi status", "no other node can take it over: /dev/vdb: the disk has no persistent reservations")
	s.Must(s.First, "umount /srv/d")
	s.WaitOutput(s.First, "test -d /sys/fs/ext4/vdb || echo gone", "gone")

	step("a server stands still, and goes on")
	s.mount()
	s.handOver()
	s.Must(s.First, "echo before >/srv/d/file; sync /srv/d/file")
	s.second.Pause()
	s.heldBy(s.First)
	s.Must(s.First, "echo after >>/srv/d/file; sync /srv/d/file")
	s.second.Resume()
	s.second.Say(`reservation conflict error.*WRITE`) // from ext4, at the latest during the unmount
	s.WaitOutput(s.First, "ssi onnode 2 dd if=/dev/zero of=/dev/sda bs=4K count=1 oflag=direct", "Invalid exchange")
	s.WaitOutput(s.First, "echo $(ssi onnode 2 cat /srv/d/file)", "before after")

	step("the databases start")
	s.Must(s.First, "touch /run/rest; counters begin")
	for kill := range kills {
		s.handOver()
		s.Must(s.First, "counters progress")
		<-time.After(rand.N(2 * time.Second))
		s.second.Cut()
		step("power cut", kill+1)
		s.second.Start()
		s.heldBy(s.First)
		s.Must(s.First, "counters progress && touch /run/rest")
		s.second.Say("msg=serving")
	}
	s.Must(s.First, "counters end")
	counts := s.LastLine(s.First, "counters acknowledged")
	step("SQLite, redis, PostgreSQL and git have counted to", counts)
	s.unmount()
	s.mount() // read from the disk, not from a cache
	s.ExpectLine(s.First, "counters stored", counts)
	if os.Getenv("SSI_BENCH") != "" {
		s.measure()
	}
}

// measure logs how long a write of 4 KiB with fsync takes that begins with the power cut of its server.
func (s reservedSite) measure() {
	write := func(cut bool) (whole, sinceDead time.Duration) {
		s.First.Type(`perl -MIO::Handle -e 'open F, ">>/srv/d/file"; print "OPEN\n"; <STDIN>;` +
			` syswrite F, "x" x 4096 and F->sync and print "STORED\n"'`)
		s.First.Say(`OPEN\n`)
		began := time.Now()
		if cut {
			s.second.Cut()
		}
		if s.First.Type(""); cut {
			s.First.Say("from=UP to=KCLEANUP")
		}
		dead := time.Now()
		s.First.Say(`STORED\n`)
		return time.Since(began).Round(time.Millisecond), time.Since(dead).Round(time.Millisecond)
	}
	for range 3 {
		if !s.second.On() {
			s.second.Start()
			s.second.Say("msg=serving")
		}
		s.handOver()
		plain, _ := write(false)
		whole, sinceDead := write(true)
		s.T.Logf("a write: %v; at a power cut: %v, of which %v after the node was declared dead", plain, whole, sinceDead)
	}
}
