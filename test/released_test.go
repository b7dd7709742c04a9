package test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ulikunitz/xz"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// released is the commit whose interface, messages and files every later version
// understands (CONTRIBUTING.md); its cluster left the files in releasedDir.
const (
	released    = "c1cbc39"
	previous    = "7bfe349f" // the last release
	releasedDir = "../testdata/released"
)

// TestReleasedState opens what a cluster of the released version has on its disks:
// every key with its revisions, the membership, the certificates and the CA.
func TestReleasedState(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for n := 1; n <= 3; n++ {
		unpackXZ(t, fmt.Sprintf("%s/node%d.tar.xz", releasedDir, n), filepath.Join(dir, fmt.Sprintf("%d.tar", n)))
	}
	c := start(t, 3, func(o *lab.Options) { o.Share = []string{dir} })
	for n := id.Node(1); n <= 3; n++ {
		c.do(n, "sh", "-c", "pkill -STOP -xf 'ssi node'; rm -rf /var/lib/ssi/* /etc/ssi/* && tar xf "+filepath.Join(dir, n.String()+".tar")+" -C /")
	}
	for n := id.Node(1); n <= 3; n++ {
		testkit.Must(c.t, c.Crash(c.ctx(), n))
	}
	for n := id.Node(1); n <= 3; n++ {
		testkit.Must(c.t, c.StartNode(c.ctx(), n))
	}
	for n := id.Node(1); n <= 3; n++ { // what was stored says that all are UP
		c.await(n, "its lease", func(s *api.ClusterStatus) bool { return s.Serving })
	}
	c.settle(3)
	if name := c.do(2, "clustername"); name != "fixt\n" {
		t.Errorf("the cluster is %q", name)
	}
	want, err := os.ReadFile(filepath.Join(releasedDir, "keys.txt"))
	testkit.Must(t, err)
	var got strings.Builder
	for after, more := "", true; more; {
		page, err := call[api.RegistryListReply](c.ctx(), c, 3, api.MethodRegistryList, api.RegistryListParams{Prefix: "/app", After: after})
		testkit.Must(c.t, err)
		for _, kv := range page.KVs {
			fmt.Fprintf(&got, "%s %d %d %d %.8x\n", kv.Key, kv.Create, kv.Mod, kv.Version, sha256.Sum256(kv.Value))
			after = kv.Key
		}
		more = page.More
	}
	if got.String() != string(want) {
		t.Errorf("the keys are\n%s\nwant\n%s", got.String(), want)
	}
	up := map[id.Epoch]id.Node{}
	for _, tr := range c.history(2) {
		if tr.To == api.Up {
			up[tr.Epoch] = tr.Node
		}
	}
	if up[5] != 2 || up[7] != 3 {
		t.Errorf("the history has lost when nodes 2 and 3 came up first: %v", up)
	}
	if out, status := c.joinAgain(2, c.token(api.TokenParams{})); status != 0 || !strings.Contains(out, "node 4 of cluster fixt") {
		t.Errorf("the CA admits nobody: status %d, %q", status, out)
	}
}

func unpackXZ(t *testing.T, from, to string) {
	t.Helper()
	in, err := os.Open(from)
	testkit.Must(t, err)
	defer in.Close()
	r, err := xz.NewReader(in)
	testkit.Must(t, err)
	out, err := os.Create(to)
	testkit.Must(t, err)
	defer out.Close()
	if _, err := io.Copy(out, r); err != nil {
		t.Fatalf("%s: %v", from, err)
	}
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
		cd "$0" && CGO_ENABLED=0 go build -trimpath -ldflags '-s -w' -o "$1" .`, dir, binary+".released")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", released, err, out)
	}
	return binary + ".released"
}

// TestUpgrade takes a cluster from the first and the last release to this version, a node at a
// time: in between nodes of both run programs, signal processes, read and write for
// each other, and init, which node 1 has at first, moves from one version to the other.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	for _, commit := range []string{released, previous} {
		t.Run(commit, func(t *testing.T) { upgradeFrom(t, releasedBinary(t, commit)) })
	}
}

func upgradeFrom(t *testing.T, old string) {
	c := start(t, 3, profile("lan"), func(o *lab.Options) { o.Former = old })
	c.do(1, "clreg", "put", "/upgrade/0", "written by the released version")
	for i, n := range []id.Node{3, 2, 1} {
		c.await(n, "init", func(s *api.ClusterStatus) bool { return s.InitNode != 0 })
		testkit.Must(c.t, c.Upgrade(c.ctx(), n))
		testkit.Must(c.t, c.Crash(c.ctx(), n))
		c.state(n%3+1, n, api.Down)
		c.do(n%3+1, "clreg", "put", fmt.Sprintf("/upgrade/%d", i+1), "written while one was away")
		testkit.Must(c.t, c.StartNode(c.ctx(), n))
		c.settle(3)
		for from := id.Node(1); from <= 3; from++ {
			c.worksWith(from, from%3+1)
		}
		if n != 1 {
			c.fails(n, 1, []string{"(1) runs a version without `ssi upgrade`"}, "ssi", "upgrade", "/sbin/ssi")
			c.fails(n, 1, []string{"the versions of ssi differ: an earlier one on 1"}, "ssi", "doctor", "--cluster")
		}
		c.user(n, "ipcmk -Q; ssi ipc | grep -q msg; ipcrm -a; echo >/dev/shm/new; rm /dev/shm/new") // the others may take no part
		if keys := c.do(n, "clreg", "ls", "/upgrade"); strings.Count(keys, "\n") != i+2 {
			t.Errorf("node %d came back and sees %q", n, keys)
		}
	}
	checkHistories(c, 1, 2, 3)
}

// worksWith tries what users do from one node with another.
func (c *cluster) worksWith(from, to id.Node) {
	c.t.Helper()
	if got := c.do(from, "onnode", to.String(), "clusternode_num"); got != to.String()+"\n" {
		c.t.Errorf("node %d: onnode %d ran on node %q", from, to, got)
	}
	// As a user sees it: the process of the other node is in the list, by its PID,
	// and ends by a signal from here.
	out, status := c.try(from, "sh", "-c", `onnode "$0" sleep 1000 &
		until pid=$(ssi ps -e -o pid= -o args= | awk '$2 == "sleep" && $3 == 1000 { print $1 }'); [ -n "$pid" ]; do :; done
		ssi kill $pid && wait $!`, to.String())
	if status != 128+15 {
		c.t.Errorf("node %d: a process on node %d, signalled: status %d, %q", from, to, status, out)
	}
}
