package procfs

import (
	"testing"

	"ssi/internal/errno"
	"ssi/internal/testkit"
)

// Reads that hang use only their own user's share.
func TestFetchShares(t *testing.T) {
	f, err := NewFetcher("/proc")
	testkit.Must(t, err)
	testkit.CheckShareSize(t, 64, func(uid uint32) func() {
		if f.slots.Acquire(testkit.Canceled(), uid) == nil {
			return func() { f.slots.Release(uid) }
		}
		req := &FetchRequest{Caller: &Caller{Uid: uid}, Pid: 1, Path: "statm"}
		if _, err := f.Fetch(testkit.Canceled(), req); !errno.Is(err, errno.Full) {
			t.Errorf("user %d, one read too many: %v", uid, err)
		}
		return nil
	})
	testkit.Must(t, f.Close())
}
