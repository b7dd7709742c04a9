package cfstest_test

import (
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// Only fsync(2) consumes the error of a lost write. A child that exits closes its descriptors and ignores the result.
func TestFsyncReportsLostWrite(t *testing.T) {
	for name, between := range map[string]func(c *Cluster, f *os.File){
		"after a close": func(_ *Cluster, f *os.File) {
			fd, _ := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
			_ = unix.Close(fd)
		},
		"after a restart": func(c *Cluster, _ *os.File) { c.Do(Kill(1), Run(1)) },
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{IdleTime: time.Hour, FS: "ext4"})
			f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
			c.Do(Sync(1), Silence(1))
			testkit.Must(t, writeAt(f, 0, "new"))
			c.Do(Evict(1), Mend(1))
			awaitEviction(t, c)
			between(c, f)
			for i, file := range []*os.File{openFile(t, f.Name(), os.O_RDONLY), f} {
				if err := file.Sync(); !errors.Is(err, unix.EIO) {
					t.Errorf("fsync of descriptor %d: %v, want EIO", i, err)
				}
				between(c, f)
				testkit.Must(t, file.Sync())
			}
			later := openFile(t, f.Name(), os.O_RDWR)
			between(c, f)
			testkit.Must(t, errors.Join(later.Sync(), later.Close()))
		})
	}
}

// fsync(2) waits for a token while it holds the inode lock, which revocations also take.
func TestFsyncDuringRevocations(t *testing.T) {
	for _, twinSize := range []uint64{0, 1} {
		s := newSharedMapping(t, twinSize)
		var all errgroup.Group
		for i, f := range s.files {
			dir := openFile(t, s.Dir(1+i), os.O_RDONLY)
			for _, call := range []func() error{
				f.Sync, dir.Sync, openFile(t, s.Dir(3)+"/f", os.O_RDONLY).Sync,
				func() error { return unix.Msync(s.mappings[i], unix.MS_SYNC) },
				func() error { return writeAt(f, i, "x") },
				func() error { return errorOf(os.MkdirTemp(dir.Name(), "")) },
			} {
				all.Go(func() (err error) {
					for round := 0; round < 50 && err == nil; round++ {
						err = call()
					}
					return err
				})
			}
		}
		testkit.Must(t, all.Wait())
	}
}

// As on one machine, fsync(2) and msync(2) also store what other processes have written to the file.
func TestFsyncCoversOtherNodes(t *testing.T) {
	for name, sync := range map[string]func(*sharedMapping) error{
		"fsync": func(s *sharedMapping) error { return s.files[1].Sync() },
		"msync": func(s *sharedMapping) error { return unix.Msync(s.mappings[1], unix.MS_SYNC) },
	} {
		t.Run(name, func(t *testing.T) {
			for _, twinSize := range []uint64{0, 1} {
				s := newSharedMapping(t, twinSize)
				testkit.Must(t, sync(s))
				s.Do(Silence(1), PowerCut(Server), Run(Server))
				data, err := os.ReadFile(s.Export + "/f")
				s.Do(Mend(1))
				testkit.Must(t, err)
				testkit.Must(t, sameBytes(data[:3], []byte("new"), 0))
			}
		})
	}
	t.Run("directory", func(t *testing.T) {
		c := Start(t, Options{IdleTime: time.Hour, FS: "ext4", Checkpoints: time.Hour})
		testkit.WriteFile(t, c.Dir(1)+"/d/a", "", 0o644)
		dir := openFile(t, c.Dir(2)+"/d", os.O_RDONLY)
		testkit.WriteFile(t, c.Dir(1)+"/d/b", "", 0o644)
		mended := make(chan error, 1)
		c.Do(Silence(1))
		go func() { mended <- c.Try(Last(200*time.Millisecond), Mend(1)) }()
		testkit.WriteFile(t, c.Dir(1)+"/d/c", "", 0o644)
		testkit.Must(t, errors.Join(dir.Sync(), errorOf(os.Stat(c.Export+"/d/c")), <-mended))
	})
}
