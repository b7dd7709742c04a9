package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

// firstGCPercent has the first garbage collection begin at a heap of 16 MiB instead of
// 4 MiB (GOGC in package runtime).
const firstGCPercent = 400

// collectLater saves the node role the garbage collections of its start, which are a tenth
// of its processor time then. From the first one on all is as usual: a large state is not
// held several times.
func collectLater() {
	was := debug.SetGCPercent(firstGCPercent)
	runtime.AddCleanup(new(*int), func(was int) { debug.SetGCPercent(was) }, was)
}

// hugePagesTime limits the attempts of cacheProgram. They fail while another node of a lab does the same.
const hugePagesTime = 3 * time.Second

// cacheProgram puts this program's file into huge pages, where that is possible. Every command then starts with fewer
// page faults, and the daemons have fewer TLB misses; see docs/decisions/0102-huge-pages.md.
func cacheProgram(ctx context.Context, log *slog.Logger) {
	f, err := os.Open("/proc/self/exe")
	if err == nil {
		defer func() { _ = f.Close() }()
		ctx, cancel := context.WithTimeout(ctx, hugePagesTime)
		defer cancel()
		for range retry.Until(ctx, 50*time.Millisecond, time.Second) {
			if err = sys.CacheInHugePages(f); !errors.Is(err, unix.EAGAIN) {
				break
			}
		}
	}
	if err != nil {
		log.Debug("the program stays in small pages", "err", err)
	}
}
