package cfstest_test

import (
	"cmp"
	"flag"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

var likeTmpfsFlag = flag.String("like-tmpfs", "", "an empty directory that TestLikeTmpfs compares with a tmpfs")

// TestLikeTmpfs runs the differential tester on any mounted file system. It leaves its files there.
func TestLikeTmpfs(t *testing.T) {
	if *likeTmpfsFlag == "" {
		t.Skip("skipped: -like-tmpfs names no directory; TestDevShm in ssi/test/ipc runs this test for /dev/shm")
	}
	oracle := t.TempDir()
	testkit.Must(t, unix.Mount("tmpfs", oracle, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, ""))
	defer unix.Unmount(oracle, unix.MNT_DETACH)
	testkit.Must(t, sys.OnThread(func() error {
		d, err := newDiffer(*seedFlag, []int{1}, func(int) string { return oracle },
			func(int) string { return *likeTmpfsFlag })
		if err != nil {
			return err
		}
		d.run(cmp.Or(*stepsFlag, 2000), undisturbed)
		return d.history.explain(*seedFlag, cmp.Or(d.close(), sameTree(false, oracle, *likeTmpfsFlag)))
	}))
}
