package remote

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/devfs/class"
	"ssi/internal/keeper"
	"ssi/internal/testkit"
)

func TestThreadShares(t *testing.T) {
	s := NewServer(Config{})
	testkit.CheckShareSize(t, 1024, func(uid uint32) func() {
		driver, done := make(chan error), make(chan error)
		go func() { done <- s.inDriver(testkit.Canceled(), uid, func() error { driver <- nil; return <-driver }) }()
		select {
		case <-driver:
			return func() { close(driver); testkit.Must(t, <-done) }
		case <-done:
			return nil
		}
	})
}

func TestOpenDeviceShares(t *testing.T) {
	shelf, err := keeper.NewShelf()
	testkit.Must(t, err)
	s := NewServer(Config{Shelf: shelf})
	testkit.CheckShareSize(t, 256, func(uid uint32) func() {
		device, err := os.Open(os.DevNull)
		testkit.Must(t, err)
		x := s.newSession()
		x.state.Open, x.state.Opened = &Open{Caller: &Caller{User: uid}}, &Opened{Class: string(class.Disk)}
		if err := x.begin([]*os.File{device}); err != nil {
			if !errors.Is(err, unix.ENFILE) {
				t.Errorf("user %d, one device too many: %v", uid, err)
			}
			return nil
		}
		return x.end
	})
}
