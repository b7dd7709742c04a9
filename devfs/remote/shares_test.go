package remote

import (
	"testing"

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
