package ptrace

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/testkit"
)

// Checks that hang in a file system use only their own user's share.
func TestCheckShares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		s, err := New(Config{Root: func() (*os.File, error) { <-resume; return nil, unix.EIO }})
		testkit.Must(t, err)
		testkit.CheckShareSize(t, 64, func(uid uint32) func() {
			b, err := json.Marshal(question{Path: []byte("x"), Dir: []byte("/"), UID: uid})
			testkit.Must(t, err)
			if _, err := s.ServeCheck(testkit.Canceled(), b); !errors.Is(err, context.Canceled) {
				return nil
			}
			return func() { resume <- struct{}{}; synctest.Wait() }
		})
		testkit.Must(t, s.Close())
	})
}

// Calls are charged to the real user, even in a set-user-ID program.
func TestCallShares(t *testing.T) {
	s, err := New(Config{})
	testkit.Must(t, err)
	pid := int32(0)
	testkit.CheckShareSize(t, 16, func(uid uint32) func() {
		pid++
		c := &call.Caller{PID: pid, UID: uid, EUID: 0}
		if e := s.enter(c); e != 0 {
			if e != unix.EAGAIN {
				t.Errorf("user %d, one call too many: %v", uid, e)
			}
			return nil
		}
		return func() { s.leave(c); s.calls.Done() }
	})
	testkit.Must(t, s.Close())
}
