package cfstest_test

import (
	"fmt"
	"os"
	"testing"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// A user who takes locks until ENOLCK leaves some for another user and for root.
func TestLockShares(t *testing.T) {
	testkit.Long(t, "takes 100,000 locks")
	if os.Getenv(allInside().Env) != "" {
		t.Skip("skipped: the shares do not depend on the kernel, and take too long on an emulated processor")
	}
	c := cfstest.Start(t, cfstest.Options{Nodes: 1})
	greedy := newActor(t, c.Dir(1))
	other, root := greedy.neighbour(), greedy.neighbour()
	greedy.do(`files = [rw(str(i)) for i in range(900)]; os.setuid(5001)`, "ok")
	for i := range 200 {
		if c.Alive(); greedy.ask(fmt.Sprintf(`any(lock(fd, F_WRLCK, %d, 1) for fd in files)`, 2*i)) == "ENOLCK" {
			break
		}
	}
	other.do(`os.setuid(5002); lock(f, F_RDLCK)`, "ok")
	root.do(`lock(f, F_RDLCK)`, "ok")
	greedy.do(`lock(f, F_RDLCK)`, "ENOLCK")
	greedy.do(`os.close(files[0]); lock(f, F_RDLCK)`, "ok")
}
