// Package window keeps a node's PIDs within its PID range (window). Node n allocates PIDs from [n<<15, (n+1)<<15), so
// a PID identifies its home node.
//
// The kernel allocates PIDs in ascending order, continuing from /proc/sys/kernel/ns_last_pid and skipping PIDs in use.
// A Watcher resets that value to the start of the range when it is within margin PIDs of the end. If the kernel
// wrapped around by itself, it would allocate low PIDs until the next poll. The Watcher polls again before all CPUs
// together could use half of the remaining range, so an idle node rarely wakes up. The pure functions next and pause
// contain all of the decision logic.
//
// Watcher has one goroutine on a dedicated thread, with real-time priority if the kernel allows it. Stop waits for the
// goroutine. There are no locks.
//
// The package sets pid_max to 4194304. The setting applies to the PID namespace since Linux 6.14, and to the whole
// machine on older kernels. A value below the end of the range would put new processes outside the range, so the
// Watcher reverts changes such as those made by `sysctl --system`. It checks pid_max on every poll, and whenever
// inotify(7) reports a write through the Watcher's own /proc mount.
//
// The package must never inspect another PID namespace. PIDs allocated outside the range are counted but not
// corrected.
package window

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
)

const (
	pidMax = 4194304 // PID_MAX_LIMIT in include/linux/threads.h
	// reserved is RESERVED_PIDS in kernel/pid.c: a window starts as many PIDs
	// later, as PID 300 follows the kernel's own wrap.
	reserved = 300
	margin   = 16384
	spread   = 8192 // a boot begins at any of so many first PIDs
	// Until Open, PIDs come from the part of the margin between bootFirst and bootEnd before the end of the window.
	bootFirst, bootSpread, bootEnd = 14336, 2048, 8192
	// rate is how many PIDs a second one processor is reckoned to use up: 67,000
	// clones a second were measured on two.
	rate    = 35_000
	minPoll = 20 * time.Millisecond
	maxPoll = 250 * time.Millisecond
	lastPID = "/proc/sys/kernel/ns_last_pid"
	tries   = 10 // rewinds in one look, while others give out PIDs
)

// Watcher keeps the PIDs of new processes in the window of one node.
type Watcher struct {
	log        *slog.Logger
	file       *os.File // ns_last_pid
	limit      *os.File // pid_max
	changes    *os.File // inotify(7) of pid_max
	first, end int64
	booting    atomic.Bool // see Open
	strays     atomic.Uint64
	stop       *os.File // the goroutine ends when its other end is closed
	stopping   *os.File // that other end
	ended      chan struct{}
}

// Start begins to keep the PIDs of this PID namespace in node's window. When it
// returns, the next process gets a PID of the window.
func Start(log *slog.Logger, node id.Node) (*Watcher, error) {
	if !node.Valid() {
		return nil, fmt.Errorf("node %d has no PID range", node)
	}
	first, end := node.Window()
	w := &Watcher{log: log, first: int64(first), end: int64(end), ended: make(chan struct{})}
	err := w.open()
	if err == nil {
		err = w.begin()
	}
	if err != nil {
		w.close()
		return nil, fmt.Errorf("PID range: %w", err)
	}
	go w.run()
	return w, nil
}

// open opens the files of the kernel, and raises pid_max.
func (w *Watcher) open() (err error) {
	const limit = "/proc/sys/kernel/pid_max"
	if w.limit, err = os.OpenFile(limit, os.O_RDWR, 0); err != nil {
		return err
	}
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("inotify: %w", err)
	}
	w.changes = os.NewFile(uintptr(fd), "changes of pid_max")
	if _, err := unix.InotifyAddWatch(fd, limit, unix.IN_MODIFY); err != nil {
		return fmt.Errorf("inotify of %s: %w", limit, err)
	}
	if _, err := w.raise(); err != nil {
		return err
	}
	if w.file, err = os.OpenFile(lastPID, os.O_RDWR, 0); err != nil {
		return fmt.Errorf("%w (the kernel needs CONFIG_CHECKPOINT_RESTORE)", err)
	}
	w.stop, w.stopping, err = os.Pipe()
	return err
}

func (w *Watcher) close() {
	for _, f := range []*os.File{w.file, w.limit, w.changes, w.stop, w.stopping} {
		_ = f.Close() // nil does no harm
	}
}

// raise sets pid_max to what the windows need, and tells what it was if that was less.
func (w *Watcher) raise() (was int64, err error) {
	if was, err = number(w.limit); err != nil || was >= pidMax {
		return 0, err
	}
	_, err = w.limit.WriteAt([]byte(strconv.Itoa(pidMax)), 0)
	return was, err
}

// begin takes the first PID of the window, unless an earlier watcher did.
func (w *Watcher) begin() error {
	last, err := number(w.file)
	if err != nil {
		return err
	}
	if to, rewind, stray := next(last, w.first, w.end); rewind {
		if stray { // a new boot: who still has a PID of the one before should not find another process under it
			to = w.end - bootFirst + rand.Int64N(bootSpread)
			w.booting.Store(true)
		}
		return setLast(w.file, to)
	}
	return nil
}

// SetLast makes the kernel continue after a PID, in a namespace that has no Watcher.
func SetLast(pid int) error {
	file, err := os.OpenFile(lastPID, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(setLast(file, int64(pid)), file.Close())
}

// setLast makes the kernel continue after the PID to. The kernel stores ns_last_pid without pidmap_lock
// (pid_ns_ctl_handler in kernel/pid_namespace.c), so an allocation that is in progress can undo the write.
func setLast(file *os.File, to int64) error {
	for range tries {
		if _, err := file.WriteAt(strconv.AppendInt(nil, to, 10), 0); err != nil {
			return err
		}
		sys.AwaitPIDAllocations()
		if last, err := number(file); err != nil || last >= to && last < to+spread {
			return err
		}
	}
	return errors.New("ns_last_pid does not keep its value: another program writes it")
}

// Open makes the whole window available. After a boot, processes get PIDs that are otherwise rare until then, because
// those of the previous boot may still be in use on other nodes.
func (w *Watcher) Open() {
	if !w.booting.Swap(false) {
		return
	}
	if err := setLast(w.file, w.first+reserved+rand.Int64N(spread)); err != nil {
		w.log.Warn("cannot set the next PID", "op", "window", "err", err)
	}
}

// Stop ends the watcher and waits for it.
func (w *Watcher) Stop() {
	_ = w.stopping.Close()
	<-w.ended
	w.close()
}

// Strays is how many looks found that PIDs outside of the window were given
// out since the last one.
func (w *Watcher) Strays() uint64 { return w.strays.Load() }

func (w *Watcher) run() {
	defer close(w.ended)
	runtime.LockOSThread() // never unlocked: the thread, with its priority, ends here
	if err := sys.RealTime(0); err != nil {
		w.log.Info("monitoring the PID range without real-time priority", "op", "window", "err", err)
	}
	for wait, failed := minPoll, false; w.sleep(wait); {
		last, err := w.look()
		wait = pause(last, w.end, runtime.NumCPU())
		if err != nil && !failed {
			w.log.Error("PIDs may be allocated outside this node's range", "op", "window", "err", err)
		}
		failed = err != nil
	}
}

// sleep waits for d at most, less if pid_max is written; it is false when the watcher is
// stopped. It waits in the kernel, so that no other goroutine holds up this thread.
func (w *Watcher) sleep(d time.Duration) bool {
	fds := []unix.PollFd{{Fd: int32(w.stop.Fd()), Events: unix.POLLIN},
		{Fd: int32(w.changes.Fd()), Events: unix.POLLIN}}
	if n, err := unix.Poll(fds, int(d.Milliseconds())); n <= 0 || err != nil {
		return true // a signal: it looks a little early
	}
	if fds[1].Revents != 0 {
		var events [1024]byte
		_, _ = unix.Read(int(w.changes.Fd()), events[:]) // that there are some says all
	}
	return fds[0].Revents == 0
}

// look sees to pid_max, reads the last PID, counts it if it is a stray, and rewinds if
// it is time. It returns the last PID then.
func (w *Watcher) look() (int64, error) {
	was, limit := w.raise()
	if was != 0 && limit == nil {
		w.log.Info("pid_max was changed; restored the value that this node's PID range requires", "op", "window",
			"was", was, "is", pidMax)
	}
	count := true
	for range tries {
		last, err := number(w.file)
		if err != nil {
			return w.end, err
		}
		to, rewind, stray := next(last, w.first, w.end)
		if w.booting.Load() && !stray && last < w.end-bootEnd {
			return last, limit
		}
		w.booting.Store(false)
		if stray && count {
			w.log.Warn("PIDs were allocated outside this node's range", "op", "window", "last", last,
				"window", w.first, "times", w.strays.Add(1))
			count = false
		}
		if !rewind {
			return last, limit
		}
		if err := setLast(w.file, to); err != nil {
			return w.end, err
		}
	}
	return w.end, errors.New("the last PID keeps leaving this node's range: another program writes ns_last_pid")
}

// number reads a file of proc_sys(5).
func number(f *os.File) (int64, error) {
	var b [24]byte
	n, err := f.ReadAt(b[:], 0)
	if n == 0 {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(string(b[:n])), 10, 64)
}

// pause is how long no look is needed after one that found the PID last: until
// half of what is left before the end could be used up.
func pause(last, end int64, processors int) time.Duration {
	return min(max(time.Duration(end-last)*time.Second/time.Duration(2*rate*processors), minPoll), maxPoll)
}

// next decides: last is the PID given out last, [first, end) the window. to is
// what last becomes if rewind; stray tells that last is outside.
func next(last, first, end int64) (to int64, rewind, stray bool) {
	start := first + reserved - 1
	switch {
	case last < first-1 || last >= end: // first-1 and what follows it is the start of an empty window
		return start, true, true
	case last < start: // low numbers of the window stay free, as below 300
		return start, true, false
	case last >= end-margin:
		return start, true, false
	}
	return 0, false, false
}
