package upgrade_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ulikunitz/xz"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// Every version understands the interface, messages and files of these commits (CONTRIBUTING.md).
// releasedDir has a directory of fixtures for each.
const (
	released    = "c1cbc39"  // the first release
	previous    = "e6d5524d" // the last release
	releasedDir = "../testdata/released"
)

// TestReleasedState starts a cluster from the disks of each release, and checks every key with its revisions, the
// membership, the certificates, the CA and the shared root.
func TestReleasedState(t *testing.T) {
	t.Parallel()
	t.Run(released, func(t *testing.T) {
		c := harness.Start(t, 3)
		bootFixture(c, released)
		up := map[id.Epoch]id.Node{}
		for _, tr := range c.History(2) {
			if tr.To == api.Up {
				up[tr.Epoch] = tr.Node
			}
		}
		if up[5] != 2 || up[7] != 3 {
			t.Errorf("the history has lost when nodes 2 and 3 came up first: %v", up)
		}
		checkFixtureCA(c)
	})
	t.Run(previous, func(t *testing.T) {
		c := harness.StartCFS(t, 3)
		bootFixture(c, previous)
		c.WaitOutput(3, "findmnt -no FSTYPE /", "cfs")
		checkSample(t, c.RunLogin(3, fixture(t, "describe"), "sh", "-c", "cd /srv/sample && bash").Stdout)
		c.Script(3, "echo new >/srv/new; sync /srv/new")
		checkFixtureCA(c)
	})
}

// TestReleasedSnapshot restores the files and the registry from a snapshot of the last release.
func TestReleasedSnapshot(t *testing.T) {
	t.Parallel()
	dir, snapshot := t.TempDir(), fixture(t, previous, "snapshot.tar.xz")
	testkit.WriteFile(t, dir+"/snapshot", snapshot, 0o600)
	harness.HostScript(t, dir, "$ssi snapshot --verify snapshot; $ssi restore snapshot root")
	checkSample(t, harness.HostScript(t, dir+"/root/srv/sample", fixture(t, "describe")))

	c := harness.Start(t, 1, harness.WithProfile("lan"))
	if got := c.RunConsole(1, snapshot, "ssi", "restore", "--registry", "--force", "-"); got.Status != 0 {
		t.Fatalf("restore the registry: %+v", got)
	}
	for i := 9; i <= 20; i++ {
		c.WaitConsoleOutput(1, fmt.Sprint("clreg get /app/", i%12), fmt.Sprintln("value", i))
	}
}

// checkSample compares the output of the script "describe" with its output under the last release.
func checkSample(t *testing.T, got string) {
	t.Helper()
	if want := fixture(t, previous, "files.txt"); strings.TrimSpace(got) != strings.TrimSpace(want) {
		t.Errorf("the files are\n%s\nwant\n%s", got, want)
	}
}

// bootFixture restarts all three nodes with the stored state of a release, and checks the registry.
func bootFixture(c *harness.Cluster, commit string) {
	for n := id.Node(1); n <= 3; n++ {
		got := c.RunCommand(n, true, fixture(c.T, commit, "node"+n.String()+".tar.xz"), "bash", "-ec",
			`pkill -STOP -xf 'ssi (node|cfs)'; GLOBIGNORE=/var/lib/ssi/root; rm -rf /var/lib/ssi/* /etc/ssi/* /.cfs
			tar -xC / --xattrs --xattrs-include='*'`)
		if got.Status != 0 {
			c.T.Fatalf("unpack the state of node %d: %+v", n, got)
		}
	}
	for n := id.Node(1); n <= 3; n++ {
		testkit.Must(c.T, c.Crash(c.Context(), n))
	}
	for n := id.Node(1); n <= 3; n++ {
		testkit.Must(c.T, c.StartNode(c.Context(), n))
	}
	for n := id.Node(1); n <= 3; n++ { // the stored state already says that all are UP
		c.WaitStatus(n, "its lease", func(s *api.ClusterStatus) bool { return s.Serving })
	}
	c.WaitSettled(3)
	if name := c.Must(2, "clustername"); name != "fixt\n" {
		c.T.Errorf("the cluster is %q", name)
	}
	want := fixture(c.T, commit, "keys.txt")
	var got strings.Builder
	for after, more := "", true; more; {
		page, err := harness.Call[api.RegistryListReply](c.Context(), c, 3, api.MethodRegistryList, api.RegistryListParams{Prefix: "/app", After: after})
		testkit.Must(c.T, err)
		for _, kv := range page.KVs {
			fmt.Fprintf(&got, "%s %d %d %d %.8x\n", kv.Key, kv.Create, kv.Mod, kv.Version, sha256.Sum256(kv.Value))
			after = kv.Key
		}
		more = page.More
	}
	if got.String() != want {
		c.T.Errorf("the keys are\n%s\nwant\n%s", got.String(), want)
	}
}

// checkFixtureCA checks that the stored CA can admit a node.
func checkFixtureCA(c *harness.Cluster) {
	if out, status := c.TryJoin(2, c.JoinToken(api.TokenParams{})); status != 0 || !strings.Contains(out, "node 4 of cluster fixt") {
		c.T.Errorf("the CA admits nobody: status %d, %q", status, out)
	}
}

// fixture returns the decompressed contents of a file below releasedDir.
func fixture(t *testing.T, path ...string) string {
	t.Helper()
	f, err := os.Open(filepath.Join(releasedDir, filepath.Join(path...)))
	testkit.Must(t, err)
	defer f.Close()
	var r io.Reader = f
	if strings.HasSuffix(f.Name(), ".xz") {
		r, err = xz.NewReader(f)
		testkit.Must(t, err)
	}
	b, err := io.ReadAll(r)
	testkit.Must(t, err)
	return string(b)
}

// releasedBinary builds a released version from the history of this repository;
// what did not change since comes from Go's cache.
func releasedBinary(t *testing.T, released string) string {
	t.Helper()
	if out, err := exec.Command("git", "rev-parse", "--verify", "--quiet", released+"^{commit}").CombinedOutput(); err != nil {
		t.Skipf("skipped: this checkout does not have the released commit %s (git fetch --unshallow gets it): %v %s", released, err, out)
	}
	dir := t.TempDir()
	binary := filepath.Join(dir, "ssi")
	// The root of the tree is named: git archive takes the present directory only.
	build := exec.Command("sh", "-ec", `git -C "$(git rev-parse --show-toplevel)" archive `+released+` | tar x -C "$0"
		cd "$0" && CGO_ENABLED=0 go build -trimpath -ldflags '-s -w -X main.version=`+released+`' -o "$1" .`, dir, binary+".released")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", released, err, out)
	}
	return binary + ".released"
}

// shareDevShm reboots the nodes of the last release that have a private /dev/shm. That release can lose a race with
// the switch to the shared root, and then mounts the shared one in the old root.
func shareDevShm(c *harness.Cluster, nodes ...id.Node) {
	for _, n := range nodes {
		testkit.Eventually(c.T, "/dev/shm is shared", func() bool {
			shared := strings.Contains(c.Script(n, "findmnt -no FSTYPE /dev/shm"), "fuse")
			if !shared {
				c.Reboot(n)
			}
			return shared
		})
	}
}

// TestUpgrade upgrades a cluster from the first and the last release to this version, one node at a time. Meanwhile
// nodes of both versions run programs, signal processes, read and write for each other. Leadership starts on node 1
// and passes from one version to the other.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	for _, commit := range []string{released, previous} {
		t.Run(commit, func(t *testing.T) { upgradeFrom(t, commit) })
	}
}

func upgradeFrom(t *testing.T, commit string) {
	old := releasedBinary(t, commit)
	c := harness.Start(t, 3, harness.WithProfile("lan"), func(o *lab.Options) { o.Former = old })
	c.Must(1, "clreg", "put", "/upgrade/0", "written by the released version")
	for i, n := range []id.Node{3, 2, 1} {
		c.WaitStatus(n, "init", func(s *api.ClusterStatus) bool { return s.InitNode != 0 })
		testkit.Must(c.T, c.Upgrade(c.Context(), n))
		testkit.Must(c.T, c.Crash(c.Context(), n))
		c.WaitState(n%3+1, n, api.Down)
		c.Must(n%3+1, "clreg", "put", fmt.Sprintf("/upgrade/%d", i+1), "written while one was away")
		testkit.Must(c.T, c.StartNode(c.Context(), n))
		c.WaitState(n%3+1, n, api.Up) // the restarted node's stored state already says UP
		c.WaitServing(harness.FirstNodes(3))
		c.WaitSettled(3)
		for from := id.Node(1); from <= 3; from++ {
			worksWith(c, from, from%3+1)
		}
		if n != 1 && commit == released {
			c.MustFail(n, 1, []string{"(1) runs a version without `ssi upgrade`"}, "ssi", "upgrade", "/sbin/ssi")
			c.MustFail(n, 1, []string{"the versions of ssi differ: an earlier version on 1"}, "ssi", "doctor", "--cluster")
		}
		if n != 1 {
			c.WaitMatch(n, "ssi status", `(?s)Nothing is wrong.*Risks.*the versions of ssi differ`)
			c.OpenHealthViews(n).Wait(c, "^warning version 0$")
		}
		// older nodes may lack clusterwide IPC
		c.Script(n, "ipcmk -Q; ssi ipc | grep -q msg; ipcrm -a; echo >/dev/shm/new; rm /dev/shm/new")
		if keys := c.Must(n, "clreg", "ls", "/upgrade"); strings.Count(keys, "\n") != i+2 {
			t.Errorf("node %d came back and sees %q", n, keys)
		}
	}
	harness.CheckHistories(c, 1, 2, 3)
}

// TestUpgradeInPlace runs `ssi upgrade` on a busy cluster of the last release, and then goes back to that release.
// Programs keep their locks, mappings and removed files while the CFS server is older, and newer, than a client.
func TestUpgradeInPlace(t *testing.T) {
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	c.Reboot(1) // the last release must not act on this departure when it returns
	shareDevShm(c, 1, 2, 3)
	dir := releases(c, "rm B; cp "+old+" old; sha256sum old >>SHA256SUMS", 1)
	c.Script(2, "echo kept >/dev/shm/kept")
	expectUnchanged := watchMembership(c)
	switchTo := func(program, reports string) {
		c.Script(1, "rm -rf /srv/d; mkdir /srv/d")
		loaded(c, "0.3", func() {
			c.StartTally(1, 2, 3)
			for _, n := range []id.Node{3, 1, 2} {
				c.Expect(nil, fmt.Sprintf("ssi upgrade --node %d %s/%s", n, dir, program), "runs "+reports)
				c.WaitTallyProgress(1, 2, 3)
				c.Expect(nil, "for n in 1 2 3; do onnode $n ssi lock name cat /dev/shm/kept; done", "^(kept\n){3}$")
				c.Script(1, "onall ls -lR /dev/shm")
				c.Expect(nil, `cd /dev/shm; for n in 1 2 3; do onnode $n sh -c "echo $n >by$n"; done
for n in 1 2 3; do onnode $n cat by1 by2 by3; done; rm by1 by2 by3`, "^(1\n2\n3\n){3}$")
			}
		})
		c.FinishTally(1, 2, 3)
	}
	switchTo("A", harness.Version+"A")
	rolesRun(c, "A", 1, 2, 3)
	c.Expect(nil, `cd /dev/shm; ssi ipc shm; for n in 1 2; do onnode $n mkdir own; done
ssi ipc shm all; onnode 2 mkdir app; echo shared >app/file; onnode 3 cat app/file`, "^regular\nshared\n$")
	switchTo("old", previous)
	expectUnchanged()
}

// TestRollbackToRelease: commands survive a failed upgrade of the last release, in a cluster whose log has departures.
func TestRollbackToRelease(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	c.Reboot(1)
	dir := releases(c, badRelease(t)+`bad nomount mount 'exit(3)'`, 1, 2)
	expectUnchanged := watchMembership(c)
	loaded(c, "0.3", func() {
		c.ExpectStatus(nil, "ssi upgrade --node 2 "+dir+"/nomount", 1, "", "mount")
	})
	expectUnchanged()
}

// watchMembership returns a function that fails the test if a node has left since, or another one is the leader.
func watchMembership(c *harness.Cluster) (expectUnchanged func()) {
	seen := len(c.History(1))
	leader := c.WaitStatus(2, "a leader", func(s *api.ClusterStatus) bool { return s.InitNode != 0 }).InitNode
	return func() {
		c.T.Helper()
		since := c.History(1)[seen:]
		if slices.ContainsFunc(since, func(tr api.Transition) bool { return tr.To == api.KCleanup }) {
			c.T.Errorf("nodes have left: %+v", since)
		}
		c.WaitStatus(2, "the same leader", func(s *api.ClusterStatus) bool { return s.InitNode == leader })
	}
}

// TestUpgradeSync checks that sync and syncfs store the mapped pages of a node that runs the last release, first with
// a server of that release and then with a server of this version.
func TestUpgradeSync(t *testing.T) {
	t.Parallel()
	old, image := releasedBinary(t, previous), harness.EmptyDisk(t).Path
	device := harness.LoopDevice(t, image)
	c := harness.StartCFS(t, 3, func(o *lab.Options) { o.Former = old })
	for _, n := range []id.Node{3, 2} {
		testkit.Must(t, c.Upgrade(c.Context(), n))
		c.Reboot(n)
		c.AttachDisk(device, 2)
		c.MountShared("rw")
		for i, call := range []string{"sync -f /srv/d", "sync"} {
			name := fmt.Sprintf("mapped%d-%d", n, i)
			c.StartJob(1, name, `/usr/bin/python3 -uc 'import mmap, signal
f = open("/srv/d/`+name+`", "w+b"); f.truncate(4096)
m = mmap.mmap(f.fileno(), 0); m.write(b"data"); print("stored"); signal.pause()'`)
			c.WaitOutput(1, "cat /run/"+name, "stored")
			c.Script(3, call)
			harness.ExpectOnDisk(t, image, name, "data")
		}
	}
}

// worksWith checks common user operations from one node to another.
func worksWith(c *harness.Cluster, from, to id.Node) {
	c.T.Helper()
	if got := c.Must(from, "onnode", to.String(), "clusternode_num"); got != to.String()+"\n" {
		c.T.Errorf("node %d: onnode %d ran on node %q", from, to, got)
	}
	// As a user sees it: the process of the other node is in the list, by its PID,
	// and ends by a signal from here.
	out, status := c.Try(from, "sh", "-c", `onnode "$0" sleep 1000 &
		until pid=$(ssi ps -e -o pid= -o args= | awk '$2 == "sleep" && $3 == 1000 { print $1 }'); [ -n "$pid" ]; do :; done
		ssi kill $pid && wait $!`, to.String())
	if status != 128+15 {
		c.T.Errorf("node %d: a process on node %d, signalled: status %d, %q", from, to, status, out)
	}
}
