package supervise

import (
	"errors"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"
)

func TestOverlappingFlushesShareErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o overlappingFlushes
		start := func(name string, want error) chan<- error {
			result := make(chan error)
			go func() {
				if err := o.run(t.Context(), name, func() error { return <-result }); !errors.Is(err, want) {
					t.Errorf("flush of %s: %v, want %v", name, err, want)
				}
			}()
			synctest.Wait()
			return result
		}
		calls := []chan<- error{start("a", unix.EIO), start("a", unix.EIO), start("a", unix.EIO), start("b", nil)}
		for i, err := range []error{nil, unix.EIO, nil, nil} {
			calls[i] <- err
			synctest.Wait()
		}
		start("a", nil) <- nil
		synctest.Wait()
	})
}
