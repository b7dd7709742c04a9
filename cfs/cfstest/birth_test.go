package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// onOneProcessor calls f on a thread that has only the first processor of this process, with a nice value.
func onOneProcessor(nice int, f func() error) error {
	return sys.OnThread(func() error {
		var all, one unix.CPUSet
		err := unix.SchedGetaffinity(0, &all)
		for cpu := 0; one.Count() == 0 && err == nil; cpu++ {
			if all.IsSet(cpu) {
				one.Set(cpu)
			}
		}
		err = errors.Join(err, unix.SchedSetaffinity(0, &one), unix.Setpriority(unix.PRIO_PROCESS, 0, nice))
		if err != nil {
			return err
		}
		return f()
	})
}

// A program that is slow to take the answer to its create does not keep attributes that another node has changed.
func TestSlowCreator(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{})
	var all errgroup.Group
	var done atomic.Bool
	all.Go(func() error {
		return onOneProcessor(0, func() error {
			for !done.Load() { //nolint:revive // it takes the processor from the creator
			}
			return nil
		})
	})
	for i := 0; i < 20 && !t.Failed(); i++ {
		testkit.Must(t, os.Mkdir(fmt.Sprint(c.Dir(1), "/", i), 0o755))
		name := fmt.Sprint("/", i, "/f")
		var creator errgroup.Group
		var fd int
		creator.Go(func() error {
			return onOneProcessor(19, func() (err error) {
				fd, err = unix.Open(c.Dir(1)+name, unix.O_RDONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
				return err
			})
		})
		testkit.Eventually(t, "node 2 changes it", func() bool { return unix.Chmod(c.Dir(2)+name, 0o600) == nil })
		var st unix.Stat_t
		if err := errors.Join(creator.Wait(), unix.Fstat(fd, &st), unix.Close(fd)); err != nil || st.Mode&0o777 != 0o600 {
			t.Errorf("%s has the mode %o: %v", name, st.Mode, err)
		}
	}
	done.Store(true)
	testkit.Must(t, all.Wait())
}
