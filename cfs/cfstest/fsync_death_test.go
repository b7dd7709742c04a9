package cfstest_test

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// die ends a node together with the messages that a Silence holds back.
func die(c *Cluster, node int) { c.Do(PowerCut(node), Cut(node), Evict(node), Mend(node)) }

// awaitIdle waits until the server knows that node 1 has nothing to send.
func awaitIdle(t *testing.T, c *Cluster) {
	t.Helper()
	testkit.Eventually(t, "the node is idle", func() bool { return !c.Status(1).Changing })
	c.ServerStatus(1)
}

// wantOneSyncCommandError checks that sync(1) fails exactly once for a path on node 2.
func wantOneSyncCommandError(t *testing.T, c *Cluster, path string) {
	t.Helper()
	out, _ := c.Command(c.Dir(2), `export LC_ALL=C; sync "$1"; sync "$1"`, path).CombinedOutput()
	if strings.Count(string(out), "Input/output error") != 1 {
		t.Errorf("two calls of sync %s print %q, want one error", path, out)
	}
}

// The unsent changes of a dead node fail sync(1) and syncfs(2) on other nodes, even after the server has restarted.
func TestUnsentChangesAreReported(t *testing.T) {
	for name, test := range map[string]struct {
		change func(f *os.File) error
		path   string
	}{
		"write":  {func(f *os.File) error { return writeAt(f, 0, "new") }, "f"},
		"chmod":  {func(f *os.File) error { return f.Chmod(0o600) }, "f"},
		"unlink": {func(f *os.File) error { return os.Remove(f.Name()) }, "."},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{IdleTime: time.Hour})
			other := keptOpen(t, c.Dir(2)+"/other", "", 0)
			f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
			c.Do(Sync(1), Silence(1))
			testkit.Must(t, test.change(f))
			die(c, 1)
			c.Do(Kill(Server), Run(Server))
			wantOneSyncCommandError(t, c, test.path)
			wantOneSyncfsError(t, c, 2)
			testkit.Must(t, openFile(t, other.Name(), os.O_RDONLY).Sync())
		})
	}
}

// The kernel of an idle node can have changes of which its client knows nothing.
func TestUnsentPagesAreReported(t *testing.T) {
	for _, how := range []string{"mapped before", "mapped after", "opened after"} {
		t.Run(how, func(t *testing.T) {
			c := Start(t, Options{})
			testkit.WriteFile(t, c.Export+"/large", string(make([]byte, largeSize)), 0o644)
			c.Do(Sync(2))
			testkit.WriteFile(t, c.Dir(1)+"/intact", "old", 0o644)
			f, name := keptOpen(t, c.Dir(1)+"/f", "old", 0), "f"
			mapping := mapFile(t, f, page, readWrite)
			if how == "mapped before" {
				copy(mapping, "one")
			}
			testkit.Must(t, c.Syncfs(1))
			if how == "opened after" {
				name = "large"
				testkit.Must(t, writeAt(passed(t, c, "/large", os.O_WRONLY), 0, "new"))
			} else {
				copy(mapping, "new")
			}
			die(c, 1)
			wantOneSyncCommandError(t, c, name)
			wantOneSyncfsError(t, c, 2)
			if how == "mapped before" {
				testkit.Must(t, openFile(t, c.Dir(2)+"/intact", os.O_RDONLY).Sync())
			}
		})
	}
}

// A program that recovers the files of a dead node gets no error, and does not hide the loss from others.
func TestRecoveryAfterUnsentChanges(t *testing.T) {
	c := Start(t, Options{IdleTime: time.Hour})
	survivors := []*interpreter{interpret(t, c, c.Dir(2), itself), interpret(t, c, c.Dir(2), itself)}
	c.Do(Last(30 * time.Millisecond)) // start times have a resolution of 10 ms
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	c.Do(Sync(1), Silence(1), Last(30*time.Millisecond))
	testkit.Must(t, writeAt(f, 0, "new"))
	die(c, 1)

	database := interpret(t, c, c.Dir(2), itself)
	database.must("f := open('f', O_RDWR), d := open('.', 0), fsync(f), fsync(d)")
	wantOneSyncError(t, openFile(t, c.Dir(2)+"/f", os.O_RDONLY), openFile(t, c.Dir(2)+"/f", os.O_RDONLY))
	for _, p := range survivors {
		p.want("fsync(open('.', 0))", "EIO")
		p.must("fsync(open('.', 0))")
		c.Do(Kill(2), Run(2))
		p.must("fsync(open('.', 0))")
	}
	database.must("fsync(f), fsync(d), close(f)")
}

// A node that has sent everything causes no error when it dies, although it still has its tokens.
func TestIdleNodeDiesWithoutErrors(t *testing.T) {
	c := Start(t, Options{})
	c.Do(Sync(2))
	keptOpen(t, c.Dir(1)+"/f", "new", 0)
	large := twin(t, c, "/large")
	testkit.Must(t, errors.Join(writeAt(large, 0, "new"), c.Syncfs(1), large.Close()))
	awaitIdle(t, c)
	die(c, 1)
	testkit.Must(t, errors.Join(c.Command(c.Dir(2), "sync f large .").Run(), c.Syncfs(2)))
}

// syncfs(2) fails if unsynced changes may have died with their node and the server, except on nodes that boot later.
// So does sync(1), except in later sessions and for later changes.
func TestNodeDiesWithServer(t *testing.T) {
	for _, name := range []string{"together", "node first", "synced"} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{Nodes: 3, FS: "ext4", Checkpoints: time.Hour})
			testkit.WriteFile(t, c.Dir(2)+"/f", "old", 0o644)
			c.Do(Sync(2), Leave(3))
			testkit.WriteFile(t, c.Dir(1)+"/f", "new", 0o644)
			awaitIdle(t, c)
			wantContent(t, c.Dir(2)+"/f", "new")
			if name == "synced" {
				testkit.Must(t, c.Syncfs(1))
			}
			if c.Do(PowerCut(1)); name == "node first" {
				c.Do(Evict(1))
			}
			if c.Do(PowerCut(Server), Run(Server), Run(3), Evict(1)); name != "synced" {
				wantOneSyncfsError(t, c, 2)
				c.Do(Kill(Server), Run(Server))
				testkit.Must(t, c.Command(c.Dir(2), "setsid -w sync f").Run())
				wantOneSyncCommandError(t, c, "f")
				wantOneSyncCommandError(t, c, ".")
				syncDirectory(t, c.Dir(2))
			}
			testkit.Must(t, errors.Join(c.Command(c.Dir(2), "echo >g; sync f g").Run(), c.Syncfs(2), c.Syncfs(3)))
		})
	}
}

// syncfs(2) waits until the server can tell whether a node has died with changes.
func TestSyncfsAwaitsEviction(t *testing.T) {
	for name, test := range map[string]struct{ before, after []Step }{
		"with server":    {nil, []Step{Evict(1)}},
		"without server": {[]Step{Kill(Server)}, []Step{Run(Server), Evict(1)}},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{IdleTime: time.Hour})
			f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
			c.Do(Sync(1), Sync(2), Silence(1))
			testkit.Must(t, writeAt(f, 0, "new"))
			c.Do(append(test.before, PowerCut(1))...)
			evicted := make(chan error, 1)
			go func() { evicted <- c.Try(append([]Step{Last(200 * time.Millisecond)}, test.after...)...) }()
			wantOneSyncfsError(t, c, 2)
			testkit.Must(t, <-evicted)
		})
	}
}

// While another node has a file open, a change of its attributes survives the node that has made it.
func TestSharedAttributesAreDelivered(t *testing.T) {
	c := Start(t, Options{IdleTime: time.Hour})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	openFile(t, c.Dir(2)+"/f", os.O_RDONLY)
	testkit.Must(t, writeAt(f, 0, "new"))
	c.Do(Silence(1))
	mended := make(chan error, 1)
	go func() { mended <- c.Try(Last(100*time.Millisecond), Mend(1)) }()
	var st unix.Stat_t
	testkit.Must(t, errors.Join(unix.Futimes(int(f.Fd()), []unix.Timeval{{Sec: 7}, {Sec: 7}}),
		unix.Stat(c.Export+"/f", &st), <-mended))
	if st.Mtim.Sec != 7 {
		t.Errorf("the server has the mtime %d, want 7", st.Mtim.Sec)
	}
}

// Through the sync hook, syncfs(2) also waits for an absent server although it has nothing to send.
func TestHookedSyncfsAwaitsServer(t *testing.T) {
	c := Start(t, Options{IdleTime: time.Hour, Checkpoints: time.Hour, HookSync: true})
	defer c.Do(Leave(2))
	root := openFile(t, c.Dir(2), os.O_RDONLY)
	syncfs := func() error { return unix.Syncfs(int(root.Fd())) }
	keptOpen(t, c.Dir(1)+"/f", "new", 0)
	testkit.Eventually(t, "the hook works", func() bool { return syncfs() == nil && c.Status(1).Journal == 0 })
	c.Do(Kill(Server), PowerCut(1))
	evicted := make(chan error, 1)
	go func() { evicted <- c.Try(Last(3*time.Second), Run(Server), Evict(1)) }()
	if syncfs() == nil {
		t.Error("syncfs succeeded")
	}
	testkit.Must(t, errors.Join(<-evicted, syncfs()))
}
