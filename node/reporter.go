package node

import (
	"context"
	"log/slog"

	"ssi/netboot/machine"
)

// reporter tells the node that booted this machine how far it is. It blocks
// nobody: each report is tried once, and one that cannot keep up is left out.
type reporter struct {
	queue  chan [2]string // phase and text
	cancel context.CancelFunc
	done   chan struct{}
}

// maxReports is how many reports may wait for the one that is under way.
const maxReports = 8

func newReporter(log *slog.Logger, url, mac string) *reporter {
	ctx, cancel := context.WithCancel(context.Background())
	r := &reporter{queue: make(chan [2]string, maxReports), cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)
		for {
			select {
			case <-ctx.Done():
				return
			case what := <-r.queue:
				if err := machine.Report(ctx, url, mac, what[0], what[1]); err != nil && ctx.Err() == nil {
					log.Warn("cannot report the boot phase", "op", "report", "by", url, "err", err)
				}
			}
		}
	}()
	return r
}

func (r *reporter) say(phase, text string) {
	select {
	case r.queue <- [2]string{phase, text}:
	default:
	}
}

// close ends what is under way and waits for that.
func (r *reporter) close() {
	if r == nil {
		return
	}
	r.cancel()
	<-r.done
}
