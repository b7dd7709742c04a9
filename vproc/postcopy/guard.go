package postcopy

import (
	"context"
	"math"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/gate"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// idleFile exists only while no process of this node lacks pages. It saves reading proc_pid_smaps(5), which is too
// slow for a call that a C library may make for each new thread.
const idleFile = keeper.RunDir + "/postcopy.idle"

// publishIdle updates idleFile. s.mu is held.
func (s *Service) publishIdle() {
	if len(s.pulls) == 0 {
		_ = os.WriteFile(idleFile, nil, 0o600) // without the file, InstallGuard is only slower
	} else if err := os.RemoveAll(idleFile); err != nil {
		s.c.Log.Error("new guard regions do not wait for post-copy", "op", "migrate", "err", err)
	}
}

// InstallGuard handles MADV_GUARD_INSTALL, of which userfaultfd(2) has no event: a page that arrived later would bring
// back discarded data. The call waits for the missing pages, and fails with EAGAIN after Patience.
func InstallGuard(ctx context.Context, c *gate.Call) {
	start, end := c.Args[0], c.Args[0]+c.Args[1]
	if c.Nr == unix.SYS_PROCESS_MADVISE { // it accepts this advice only for the caller's own memory
		start, end = 0, math.MaxUint64
	}
	limited, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	for range retry.Until(limited, 2*time.Millisecond, 200*time.Millisecond) {
		if unix.Access(idleFile, unix.F_OK) == nil {
			return
		}
		if c.Aside(); !isServed(c.TID, start, end) {
			return
		}
	}
	if ctx.Err() == nil {
		c.Fail(unix.EAGAIN)
	}
}
