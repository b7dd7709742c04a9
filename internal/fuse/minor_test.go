package fuse

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// withFreeNumbers calls f with a device number above those of labs, until the numbers from there on are not busy. All
// namespaces share these numbers, so a lab that mounts something during a search can get the one that is searched.
func withFreeNumbers(t *testing.T, f func(base uint32) error) {
	t.Helper()
	var err error
	for base := uint32(3000); base < 3080; base += 10 {
		if err = f(base); !errors.Is(err, unix.EBUSY) {
			break
		}
		t.Log(err)
	}
	testkit.Must(t, err)
}

func TestMakeNumbered(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("skipped: mounting needs root")
	}
	withFreeNumbers(t, func(base uint32) error {
		for _, want := range []uint32{base, base + 2, base + 1} { // the last has both neighbours in use
			c, mount, err := MakeNumbered(want, "test", "test", 0, Terms{})
			if err != nil {
				return err
			}
			t.Cleanup(func() { testkit.Must(t, errors.Join(c.Close(), mount.Close())) })
			if got, err := Minor(mount); err != nil || got != want {
				t.Errorf("got minor %d, %v; want %d", got, err, want)
			}
		}
		if _, _, err := MakeNumbered(base, "test", "test", 0, Terms{}); !errors.Is(err, unix.EBUSY) {
			t.Errorf("a number in use: got %v, want EBUSY", err)
		}
		return nil
	})
}

// A file system that another daemon creates during the search must not get a number from the searched range.
func TestMakeBesideMakeNumbered(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("skipped: mounting needs root")
	}
	withFreeNumbers(t, func(want uint32) error { return makeBesideSearch(t, want) })
}

func makeBesideSearch(t *testing.T, want uint32) error {
	run := t.TempDir()
	testkit.Must(t, os.Mkdir(run+"/ssi", 0o700))
	var daemons errgroup.Group
	searching, stop := context.WithCancel(t.Context())
	defer stop()
	start := func(f func() error) {
		daemons.Go(func() error {
			defer stop()
			return sys.OnThread(func() error {
				if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
					return err
				}
				if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
					return err
				}
				return errors.Join(unix.Mount(run, "/run", "", unix.MS_BIND, ""), f())
			})
		})
	}
	start(func() error {
		c, mount, err := MakeNumbered(want, "test", "test", 0, Terms{})
		if err != nil {
			return err
		}
		return errors.Join(c.Close(), mount.Close())
	})
	start(func() error {
		for searching.Err() == nil {
			c, mount, err := Make("test", "test", 0, Terms{})
			if err != nil {
				return err
			}
			got, err := Minor(mount)
			if err = errors.Join(err, c.Close(), mount.Close()); err != nil {
				return err
			} else if got > want/2 {
				return fmt.Errorf("got minor %d during the search for %d", got, want)
			}
		}
		return nil
	})
	return daemons.Wait()
}
