package storage_test

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// longestInPerl is longestWrite for machines without Python.
const longestInPerl = `use Fcntl qw(:DEFAULT O_DSYNC);
sub now { my $t = "\0" x 16; syscall(228, 1, $t); my ($s, $ns) = unpack("q2", $t); $s * 1e3 + $ns / 1e6 } # clock_gettime
sysopen(my $f, "/srv/d/file", O_RDWR | O_CREAT | O_DSYNC) or die $!;
for (my $most = 0; !-e "/run/enough";) {
	my ($asked, $begin) = (scalar -e "/run/ask", now());
	sysseek($f, 0, 0); syswrite($f, "x" x 4096) or die $!;
	my $took = now() - $begin;
	$most = $took if $took > $most;
	if ($asked) { open(my $o, ">", "/run/longest"); printf $o "%.0f\n", $most; close $o; unlink "/run/ask"; $most = 0 }
	select(undef, undef, undef, 0.02);
}
`

// timed prints how many ms a command takes.
const timed = `#!/bin/bash -e
t=${EPOCHREALTIME/./}; eval "$1"; echo $(((${EPOCHREALTIME/./}-t)/1000))
`

// TestMachinesMirrorKills: programs sync while their mirror's primary loses power at random, SSI_TEST_KILLS times, and
// shuts down. None sees an error, and both disks have each increment exactly once. With SSI_BENCH it reports timings.
func TestMachinesMirrorKills(t *testing.T) {
	vmtest.SkipLater(t)
	t.Parallel()
	m := startMirrored(t, harness.Site{Files: map[string]string{"usr/local/bin/longest": longestInPerl, "usr/local/bin/timed": timed,
		"usr/local/bin/count": syncedCounting}}, 24<<20, cmp.Or(os.Getenv("SSI_TEST_PROFILE"), "wan"))
	bench := os.Getenv("SSI_BENCH") != ""
	if bench {
		m.measureWrites()
	}
	formatMirror(m.Machines, 2)
	m.whole(2)
	behind(m.Machines, 1, "counted", "count first")
	behind(m.Machines, 1, "written", "perl /usr/local/bin/longest")
	pause := func(what string, happen func()) {
		const ask = "touch /run/ask; while [ -e /run/ask -a ! -s /run/written ]; do sleep 0.5; done; ! grep . /run/written && cat /run/longest"
		m.Number(ask)
		happen()
		if ms := m.Number(ask); bench {
			t.Logf("%s: a write has waited %.0f ms", what, ms)
		}
	}
	for _, to := range []string{"3", "2"}[:harness.Rounds(0, 2)] {
		pause("a move", func() { m.Must(m.First, "ssi cfs move /srv/d "+to) })
	}
	server := 2
	for range harness.Rounds(1, killsAskedFor(t)) {
		m.whole(server)
		pause("a power cut", func() {
			m.Must(m.First, fmt.Sprintf("sleep %.3f", rand.Float64()))
			m.servers[server].Cut()
		})
		grows(m.Machines, 1, "/run/first.synced")
		m.servers[server].Start()
		server = 5 - server
	}
	if !testing.Short() {
		m.whole(server)
		pause("a shutdown", func() {
			m.First.Run(fmt.Sprintf("ssi onnode %d ssi poweroff", server))
			m.servers[server].Off()
		})
		m.servers[server].Start()
		server = 5 - server
	}
	m.Must(m.First, "touch /run/enough")
	m.WaitOutput(m.First, "cat /run/counted", "status 0")
	m.WaitOutput(m.First, "cat /run/written", "status 0")
	m.checkLegs(server)
	want, err := exec.Command("seq", fmt.Sprintf("%.0f", m.Number("wc -l </run/first.synced"))).Output()
	testkit.Must(t, err)
	if got, err := exec.Command("debugfs", "-R", "cat /first", m.legs[2]).Output(); !bytes.Equal(got, want) {
		t.Errorf("the disks have %q, %v; want %q", got, err, want)
	}
}

// measureWrites overwrites the mirror.
func (m mirrored) measureWrites() {
	m.T.Helper()
	behind(m.Machines, 3, "sink", "busybox nc -ll -p 5000 -e dd of=/dev/null bs=1M status=none")
	for _, way := range [][2]string{{"the disk", "of=/dev/vdb oflag=direct conv=fsync"},
		{"the mirror", "of=/dev/drbd100 oflag=direct conv=fsync"}, {"the link", "| busybox nc " + inTunnel(m.Machines, 3) + " 5000"}} {
		var took []float64
		for range 3 {
			took = append(took, m.Number("ssi onnode 2 timed 'dd if=/dev/zero bs=4M count=4 status=none "+way[1]+"'"))
		}
		slices.Sort(took)
		m.T.Logf("16 MiB to %s: %v ms, median %.1f MiB/s", way[0], took, 16e3/took[1])
	}
}
