package cfstest_test

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// directoriesInLockOrder creates two directories and returns their names in the order in which clients pin tokens.
func directoriesInLockOrder(t *testing.T, c *Cluster) (first, second string) {
	shellOn(t, c, 1, "mkdir a b")
	c.Do(Sync(1))
	handle := func(name string) []byte {
		h, _, err := unix.NameToHandleAt(unix.AT_FDCWD, c.Export+"/"+name, 0)
		testkit.Must(t, err)
		return h.Bytes()
	}
	if bytes.Compare(handle("a"), handle("b")) < 0 {
		return "a", "b"
	}
	return "b", "a"
}

// awaitProc waits until a file of the actor in /proc contains text.
func (a *actor) awaitProc(name, text string) {
	testkit.Eventually(a.t, name+" contains "+text, func() bool {
		got, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", a.cmd.Process.Pid, name))
		testkit.Must(a.t, err)
		return strings.Contains(string(got), text)
	})
}

// A revocation must not wait for a file's last writer if that is blocked behind a rename, which may in turn wait for
// the node that wants the file.
func TestRevokeBehindRename(t *testing.T) {
	c := Start(t, Options{Nodes: 3, FS: "ext4"})
	to, from := directoriesInLockOrder(t, c)
	writer, renamer, remover := newActor(t, c.Dir(1)+"/"+from), newActor(t, c.Dir(1)), newActor(t, c.Dir(2))
	shellOn(t, c, 3, "ls "+to)
	writer.do(`os.link("f", "g"); os.stat("f"); os.utime(f)`, "ok")
	c.Do(Silence(3))
	renamer.begin(fmt.Sprintf(`os.rename("%s/f", "%s/f")`, from, to))
	renamer.awaitProc("stack", "fuse_rename")
	writer.begin(`os.write(f, b"x")`)
	writer.awaitProc("status", "disk sleep")
	remover.do(fmt.Sprintf(`os.unlink("%s/g")`, from), "ok")
	c.Do(Mend(3))
	renamer.ends("ok")
	writer.ends("1")
}
