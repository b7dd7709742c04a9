package sys

import (
	"errors"
	"unsafe"

	"golang.org/x/sys/unix"
)

// OwnSemop is the Semop of the calling thread.
func OwnSemop(set int, operations []byte) error {
	if _, _, e := unix.Syscall(unix.SYS_SEMOP, uintptr(set), uintptr(unsafe.Pointer(unsafe.SliceData(operations))),
		uintptr(len(operations)/OperationSize)); e != 0 {
		return e
	}
	return nil
}

// ResetDuring calls f on the calling thread, and returns those of watch whose semaphores SETVAL or SETALL has set
// meanwhile. These commands clear the adjustments of all threads (semctl(2)), so a new thread holds one as a sentinel.
// The sentinel is negative: if this process is killed, it does not release a semaphore that is held.
func ResetDuring(watch []Adjustment, f func() error) (reset []Adjustment, _ error) {
	ready, finished, result := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go onThisThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_SYSVSEM); err != nil {
			return err
		}
		do := Semop(OwnSemop)
		defer func() { err = errors.Join(err, do.Clear(watch)) }()
		for _, a := range watch {
			if err := do.add(Adjustment{a.Set, a.Number, -1}); err != nil {
				return err
			}
		}
		close(ready)
		<-finished
		for _, a := range watch {
			if found, _ := do.list(a.Set, a.Number, a.Number+1); len(found) == 0 { // only a traced thread can fail
				reset = append(reset, a)
			}
		}
		return nil
	}, result)
	select {
	case err := <-result:
		return nil, err
	case <-ready:
	}
	err := f()
	close(finished)
	err = errors.Join(err, <-result)
	return reset, err
}
