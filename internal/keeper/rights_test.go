package keeper

import (
	"errors"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// A root process without capabilities can pass descriptors although more than its RLIMIT_NOFILE are stored.
func TestStoredFilesAreNotChargedToRoot(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("skipped: it needs root")
	}
	var limit unix.Rlimit
	testkit.Must(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	lowered := min(limit.Max, 16384) // other processes of root may have some in flight
	testkit.Must(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: lowered, Max: limit.Max}))
	defer func() { _ = unix.Setrlimit(unix.RLIMIT_NOFILE, &limit) }()
	s, err := NewShelf()
	null, failed := os.Open(os.DevNull)
	testkit.Must(t, errors.Join(err, failed))
	defer null.Close()
	r := s.NewRecord()
	testkit.Must(t, r.Store(nil, slices.Repeat([]int{int(null.Fd())}, int(lowered)+1)...))
	defer crash(s, []*Box{r.box})
	testkit.Must(t, sys.OnThread(func() error {
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			return err
		}
		return unix.Sendmsg(s.ends[1], []byte{0}, unix.UnixRights(int(null.Fd())), nil, 0)
	}))
	testkit.Must(t, sys.OnThread(func() error {
		if err := sendRights(s.ends[1], int(null.Fd())); err != nil || unix.Getuid() == 0 {
			return err
		}
		return errors.New("the thread has kept the other UID")
	}))
}
