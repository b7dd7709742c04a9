package cfstest_test

import (
	"os"
	"testing"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// A node dies with the server, and what it had not synced is gone. Another one has seen that, and built on it: it must
// not go on believing it. Somebody on this computer may sync meanwhile, and then nothing is lost.
func TestRollback(t *testing.T) {
	c := Start(t, Options{FS: "ext4"})
	testkit.WriteFile(t, c.Dir(1)+"/old/text", "synced", 0o644)
	testkit.WriteFile(t, c.Dir(1)+"/old/moved", "synced", 0o644)
	testkit.Eventually(t, "the spare inodes are there", func() bool { c.Do(Sync(1)); return c.Status(1).Journal == 0 })
	testkit.WriteFile(t, c.Dir(1)+"/new/file", "lost", 0o644)
	keptOpen(t, c.Dir(1)+"/old/text", "lost!!", 0).Close()
	wantContent(t, c.Dir(2)+"/new/file", "lost")
	wantContent(t, c.Dir(2)+"/old/text", "lost!!")
	testkit.Must(t, os.Rename(c.Dir(2)+"/old/moved", c.Dir(2)+"/new/moved"))
	c.ServerStatus(2) // it has the rename
	c.Do(Pause(Server), PowerCut(1), PowerCut(Server), Run(Server), Run(1), Sync(2))
	testkit.Must(t, allAgree(c))
}
