package storage_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// sharedDisk is a lab of three nodes, the second of which serves a disk that the third reaches, too.
type sharedDisk struct {
	*harness.Cluster
	image, device string
}

func startShared(t *testing.T, change ...func(*lab.Options)) sharedDisk {
	t.Helper()
	image := harness.EmptyDisk(t).Path
	device := harness.LoopDevice(t, image)
	c := harness.StartCFS(t, 3, change...)
	c.AttachDisk(device, 2, 3)
	c.MountShared("rw")
	return sharedDisk{c, image, device}
}

// entry returns the disk's registry entry.
func (c sharedDisk) entry() api.MountInfo {
	c.T.Helper()
	var all []api.MountInfo
	testkit.Eventually(c.T, "the registry answers", func() bool {
		reply, err := harness.Call[api.RegistryGetReply](c.Context(), c.Cluster, 1, api.MethodRegistryGet, api.RegistryGetParams{Key: api.KeyMounts})
		return err == nil && json.Unmarshal(reply.KV.Value, &all) == nil
	})
	if len(all) != 1 {
		c.T.Fatalf("all nodes mount %+v", all)
	}
	return all[0]
}

// hold keeps the disk's superblock in use on its server until release is called.
func (c sharedDisk) hold(n id.Node) (release func()) {
	c.T.Helper()
	pid := strings.TrimSpace(c.Must(n, "sh", "-c", "cd /run/ssi/cfs/*.disk && { setsid sleep 1000 </dev/null >/dev/null 2>&1 & echo $!; }"))
	return func() { _, _, _ = c.Console(c.Context(), n, "kill", pid) } // its node may be off
}

// halt begins a move, and holds it at a step until resume. ended is closed when its command has returned.
func (c sharedDisk) halt(from, to id.Node, step string) (resume func(), ended chan struct{}) {
	c.T.Helper()
	for attempt := range 5 { // the server waits for the program for a short time only, and a slow machine misses that
		if attempt > 0 {
			testkit.Retry(c.T, "the move ended before it could be held at step %s", step)
		}
		release := c.hold(from)
		ended = make(chan struct{})
		go func(ctx context.Context, ended chan struct{}) {
			defer close(ended)
			_, err := harness.Call[struct{}](ctx, c.Cluster, 1, api.MethodCFSMove, api.CFSMoveParams{Dir: "/srv/d", Node: to})
			c.T.Logf("the command: %v", err)
		}(c.Context(), ended)
		reaches := func(step string) (there bool) {
			testkit.Eventually(c.T, "the move is "+step, func() bool {
				select {
				case <-ended:
					return true
				default:
					there = c.entry().Move.Step == step
					return there
				}
			})
			return there
		}
		if !reaches(api.MoveAsked) {
			release()
			continue
		}
		if step == api.MoveAsked {
			return release, ended
		}
		resume = c.StopDaemon(to, map[string]string{api.MoveFree: "node", api.MoveTaken: "cfs"}[step])
		if release(); reaches(step) {
			if has := bare(c.Cluster, from); has != "" {
				c.T.Errorf("the disk is %s, and node %d has it mounted: %s", step, from, has)
			}
			return resume, ended
		}
		resume()
	}
	c.T.Fatalf("no move comes to be %s", step)
	return nil, nil
}

// settled waits for the end of a move, and returns the one node that has the disk then, and the other.
func (c sharedDisk) settled() (server, other id.Node) {
	c.T.Helper()
	testkit.Eventually(c.T, "the move ends", func() bool { return c.entry().Move.Step == "" })
	server = c.entry().Node
	c.WaitServedBy(server, 1, 2, 3)
	if other = 5 - server; bare(c.Cluster, server) == "" || bare(c.Cluster, other) != "" {
		c.T.Fatalf("node %d serves, and has %q; node %d has %q", server, bare(c.Cluster, server), other, bare(c.Cluster, other))
	}
	return server, other
}

// restart starts a node that is off, with its disk.
func (c sharedDisk) restart(n id.Node) {
	c.T.Helper()
	testkit.Must(c.T, c.StartNode(c.Context(), n))
	c.WaitSettled(3)
	c.AttachDisk(c.device, n)
}

// TestCFSServerDeaths: at each step of a move, the node daemon, the cfs daemon or the machine of either side dies.
func TestCFSServerDeaths(t *testing.T) {
	for i, victim := range []string{"node", "cfs", "machine"} {
		t.Run(victim, func(t *testing.T) {
			// halt stops the target's node daemon until the victim has restarted. On a busy machine that outlasts a
			// lease of the lan profile, and an evicted node's programs lose their locks.
			profile, working := "wan", []id.Node{1, 2, 3}
			if victim == "machine" {
				profile, working = "lan", working[:1]
			}
			c := startShared(t, harness.WithProfile(profile))
			c.StartTally(working...)
			steps := []string{api.MoveAsked, api.MoveFree, api.MoveTaken}
			if testing.Short() { // a different step for each victim
				steps = steps[i : i+1]
			}
			for _, step := range steps {
				for side := range 2 {
					from, to := c.settled()
					n := []id.Node{from, to}[side]
					t.Logf("from node %d to node %d, %s: node %d", from, to, step, n)
					resume, ended := c.halt(from, to, step)
					if victim != "machine" {
						c.KillDaemon(n, victim)
						resume()
					} else {
						testkit.Must(t, c.Crash(c.Context(), n))
						resume()
						c.WaitState(1, n, api.Down)
						if n == from && step != api.MoveAsked || n == to && step != api.MoveTaken {
							c.WaitTallyProgress(1) // the dead node cannot have the disk, so nobody waits for it
						}
						c.restart(n)
					}
					<-ended
					c.settled()
					c.WaitTallyProgress(working...)
				}
			}
			server, _ := c.settled()
			c.FinishTally(working...)
			c.Script(server, "umount /srv/d")
			unmounted(c.Cluster, c.image, 1, 2, 3)
		})
	}
}

// TestCFSServerRefusals: a refused move reports the cause, and the server keeps serving.
func TestCFSServerRefusals(t *testing.T) {
	testkit.Rotate(t)
	c := startShared(t)
	c.StartTally(1, 2)
	stays := func(says string) {
		t.Helper()
		refused(c.Cluster, "/srv/d 3", says)
		c.WaitTallyProgress(1, 2)
		if server, _ := c.settled(); server != 2 {
			t.Fatalf("%s: node %d serves", says, server)
		}
	}
	// A file opened with passthrough keeps the disk busy. Later opens do not.
	c.Script(2, "head -c 2M /dev/urandom >/srv/d/large; chmod 444 /srv/d/large; sync /srv/d/large")
	const reader = "exec 3</srv/d/large; echo open; until rm /run/read 2>/dev/null; do sleep 0.1; done; wc -c <&3"
	read := func() {
		t.Helper()
		c.Must(2, "touch", "/run/read")
		if got := c.WaitJob(2, "reader"); got != "open\n2097152" {
			t.Errorf("the reader says %q", got)
		}
	}
	c.StartJob(2, "reader", reader)
	c.WaitOutput(2, "cat /run/reader", "open")
	stays("a process may have a large read-only file on it open")
	read()
	c.Must(2, "rm", "/run/reader")
	c.StartJob(2, "reader", reader)
	c.WaitOutput(2, "cat /run/reader", "open")
	c.Script(1, "ssi cfs move /srv/d 3; ssi cfs move /srv/d 2")
	read()

	release := c.hold(2)
	stays("the disk stays with node 2: node 2: /dev/disk2 is still mounted")
	release()

	c.Must(2, "sh", "-c", "mkdir /run/again; mount /dev/disk2 /run/again")
	stays("/dev/disk2 is also mounted at /run/again")
	c.Must(2, "umount", "/run/again")

	c.Script(1, "echo '/dev/disk2 /srv/d ext4 defaults' >/etc/fstab")
	stays("/etc/fstab:1 would mount the disk a second time")
	c.Script(1, ": >/etc/fstab")

	// Freeze the disk. An inconsistent copy would be refused for the wrong reason.
	copied := filepath.Join(t.TempDir(), "copy.img")
	c.Must(2, "sh", "-c", "fsfreeze -f /run/ssi/cfs/*.disk")
	err := exec.Command("cp", c.image, copied).Run()
	c.Must(2, "sh", "-c", "fsfreeze -u /run/ssi/cfs/*.disk")
	testkit.Must(t, err)
	other := harness.LoopDevice(t, copied)
	c.Must(3, "sh", "-c", "mknod /dev/other b "+other)
	stays("node 3: more than one device has the UUID")
	c.Must(3, "rm", "/dev/disk3")
	stays("the disk stays with node 2: node 3: the device with the disk's UUID is a copy of the disk")
	testkit.Must(t, exec.Command("debugfs", "-w", "-R", "clri <2>", copied).Run())
	stays("the disk stays with node 2: node 3: mount /dev/other: ")

	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	refused(c.Cluster, "/srv/d 3", "node 3 is DOWN")
	c.FinishTally(1, 2)
}

// TestCFSServerRestarts: a moved disk keeps its server across reboots, regardless of fstab, and can be taken from a
// permanently lost server.
func TestCFSServerRestarts(t *testing.T) {
	c := startShared(t)
	c.Script(1, "echo '/dev/disk2 /srv/d ext4 x-ssi.node=2' >/etc/fstab")
	c.StartTally(1)
	c.Script(1, "ssi cfs move /srv/d 3")
	for _, n := range []id.Node{2, 3} {
		c.Reboot(n)
		if n == 3 {
			c.WaitMatch(1, "ssi status", "/srv/d: disk not found")
		}
		c.AttachDisk(c.device, n)
		if server, _ := c.settled(); server != 3 {
			t.Fatalf("node %d serves after node %d has started", server, n)
		}
		c.WaitOutput(2, "ls /run/ssi", "fstab-mounted")
		c.WaitTallyProgress(1)
	}

	// A server that has lost access to the disk hands it over.
	c.Reboot(3)
	c.WaitOutput(3, "findmnt -no FSTYPE /srv/d", api.KindCFS)
	c.Script(1, "ssi cfs move /srv/d 2")
	c.WaitTallyProgress(1)

	c.AttachDisk(c.device, 3)
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.WaitState(1, 2, api.Down)
	refused(c.Cluster, "/srv/d 3", "the server, node 2, is DOWN and may still have the disk mounted")
	c.Script(1, "ssi cfs move --force /srv/d 3")
	c.WaitTallyProgress(1)
	c.restart(2)
	c.settled()
	c.FinishTally(1)

	// After an unmount, the mount point can be reused.
	c.Script(3, "umount /srv/d")
	unmounted(c.Cluster, c.image, 1, 2, 3)
	c.MountShared("rw")
	c.Script(3, "test -s /srv/d/tally")
}

// TestCFSServerKinds: SQLite writes from three nodes while the server moves to and fro, on each kind of file system.
func TestCFSServerKinds(t *testing.T) {
	testkit.Rotate(t)
	for _, kind := range []string{"ext4", "xfs", "btrfs"}[:harness.Rounds(1, 3)] {
		t.Run(kind, func(t *testing.T) {
			image := filepath.Join(t.TempDir(), "disk.img")
			testkit.Must(t, os.WriteFile(image, nil, 0o600))
			testkit.Must(t, os.Truncate(image, 512<<20))
			testkit.Must(t, exec.Command(testkit.Program(t, "mkfs."+kind), "-q", image).Run())
			device := harness.LoopDevice(t, image)
			c := harness.StartCFS(t, 3)
			c.AttachDisk(device, 2, 3)
			c.MountShared("nodev")
			options := bare(c, 2)
			const sql = "sqlite3 -bail -cmd '.timeout 60000' /srv/d/db "
			c.Script(1, sql+"'pragma journal_mode=wal; create table t(who, i, more); create index x on t(i, who)'")
			nodes := []id.Node{1, 2, 3}
			for _, n := range nodes {
				c.StartJob(n, "sql", fmt.Sprintf(`i=0; until [ -e /run/enough ]; do i=$((i+1)); echo $i >/run/rows
echo "insert into t values(%d, $i, randomblob(900));"; sleep 0.1; done | %s; cat /run/rows`, n, sql))
			}
			for i := range 10 {
				c.WaitOutput(1, sql+"'select count(*) > "+c.Script(1, sql+"'select count(*) from t'")+" from t'", "1")
				c.Script(1, fmt.Sprint("ssi cfs move /srv/d ", 3-i%2))
			}
			want := "ok"
			for _, n := range nodes {
				c.Must(n, "touch", "/run/enough")
				want += fmt.Sprintf("\n%d|%s", n, c.WaitJob(n, "sql"))
			}
			if got := c.Script(1, sql+"'pragma integrity_check; select who, count(*) from t group by who'"); got != want {
				t.Errorf("%q, want %q", got, want)
			}
			if now := bare(c, 2); now != options {
				t.Errorf("it was mounted as %q, and is as %q", options, now)
			}
		})
	}
}

// pausing prints the longest that a write with fdatasync takes during a command, of 21 rounds.
const pausing = `exec python3 - <<'END'
import os, subprocess, time
f = os.open("/srv/d/file", os.O_RDWR | os.O_CREAT)
def longest(*command):
    child, most, ended = subprocess.Popen(command, stdout=subprocess.DEVNULL), 0, False
    while not ended:
        ended, begin = child.poll() is not None, time.monotonic()
        os.pwrite(f, b"x" * 4096, 0)
        os.fdatasync(f)
        most = max(most, time.monotonic() - begin)
    assert child.returncode == 0
    return most * 1000
for what, command in ("no move", lambda i: ["sleep", "0.2"]), ("a move", lambda i: ["ssi", "cfs", "move", "/srv/d", str(3 - i % 2)]):
    took = sorted(longest(*command(i)) for i in range(21))
    print("%s: median %.0f ms, at most %.0f ms" % (what, took[10], took[-1]))
END`

// TestCFSServerPause measures how long a server move pauses a program on a third node.
func TestCFSServerPause(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-cfs-move` runs it")
	}
	device := harness.LoopDevice(t, harness.EmptyDisk(t).Path)
	c := harness.StartCFS(t, 3)
	c.AttachDisk(device, 2, 3)
	c.MountShared("rw")
	t.Log("\n" + c.Script(1, pausing))
}
