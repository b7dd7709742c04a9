package names

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/iod"
)

// A claim is reported to other nodes, and delays local claims until the name exists.
func TestClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		exists := false
		table := &Table{host: &iod.Host{Self: 3}, claims: map[string]*claim{},
			local: func(string) ([]byte, bool) { return []byte{42}, exists }}
		expectAnswer := func(want ...byte) {
			t.Helper()
			got, err := table.answer(t.Context(), wrapperspb.Bytes([]byte("a")))
			if err != nil || !bytes.Equal(got.Value, want) {
				t.Errorf("answer = %v, %v; want %v", got, err, want)
			}
		}
		expectAnswer(lacks)
		found, release, err := table.Claim(t.Context(), "a")
		if err != nil || found.Node != 0 {
			t.Fatalf("first claim: %+v, %v", found, err)
		}
		expectAnswer(makes)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := table.Claim(ctx, "a"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("concurrent claim: got %v, want a timeout", err)
		}
		time.AfterFunc(time.Second, func() {
			exists = true
			release()
		})
		found, releaseSecond, err := table.Claim(t.Context(), "a")
		if err != nil || found.Node != 3 || !bytes.Equal(found.Value, []byte{42}) {
			t.Fatalf("claim after the creation: %+v, %v", found, err)
		}
		expectAnswer(has, 42)
		releaseSecond()
		exists = false
		expectAnswer(lacks)
	})
}
