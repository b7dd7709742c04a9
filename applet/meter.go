package applet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"ssi/internal/retry"
)

// meter counts the bytes of a long copy, which are written to it, and tells of them.
type meter struct {
	ctx   context.Context
	bytes atomic.Int64
	stop  func()
}

var errInterrupted = errors.New("interrupted")

func progressFlag(cmd *cobra.Command) {
	cmd.Flags().Bool("progress", false, "report progress every second, even if stderr is not a terminal")
}

// startMeter starts one for so many bytes; 0 if that is not known.
func startMeter(cmd *cobra.Command, env *Env, total int64) *meter {
	ctx, cancel := context.WithCancel(cmd.Context())
	m := &meter{ctx: ctx, stop: cancel}
	line, last := "%s\n", ""
	if isTerminal(env.Stderr) {
		line, last = "\r%s\x1b[K", "\r\x1b[K"
	} else if asked, _ := cmd.Flags().GetBool("progress"); !asked {
		return m
	}
	var wg sync.WaitGroup
	m.stop = func() { cancel(); wg.Wait() }
	wg.Go(func() {
		end := ""
		for began := time.Now(); retry.Pause(ctx, time.Second) == nil; end = last {
			fmt.Fprintf(env.Stderr, line, progress(m.bytes.Load(), total, time.Since(began)))
		}
		fmt.Fprint(env.Stderr, end)
	})
	return m
}

func progress(bytes, total int64, took time.Duration) string {
	text := shortBytes(uint64(bytes))
	if total > 0 {
		text += fmt.Sprintf(" of %s (%d%%)", shortBytes(uint64(total)), 100*bytes/total)
	}
	return fmt.Sprintf("%s in %v, %s/s", text, took.Round(time.Second),
		shortBytes(uint64(float64(bytes)/took.Seconds())))
}

// catchSignals is for a command that has something to clean up: the first signal makes the meter fail, and only a
// second one ends the process.
func (m *meter) catchSignals() {
	var stop func()
	m.ctx, stop = signal.NotifyContext(m.ctx, unix.SIGINT, unix.SIGTERM)
	context.AfterFunc(m.ctx, stop)
}

func (m *meter) Write(b []byte) (int, error) {
	if m.ctx.Err() != nil {
		return 0, errInterrupted
	}
	m.bytes.Add(int64(len(b)))
	return len(b), nil
}

func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
