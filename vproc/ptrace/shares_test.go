package ptrace

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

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
