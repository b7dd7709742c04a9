package dlm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	keptWatchdog = "dlm-watchdog"
	feedTime     = 500 * time.Millisecond
	// spareTime is by how much the watchdog outlasts a lease: a daemon that is back within its lease is in time.
	spareTime = 2 * time.Second
)

// guard sees to it that a machine with a lockspace does not outlive its lease.
type guard struct {
	keep   Keeper
	leased func() bool
	reset  func() error

	mu     sync.Mutex
	dog    *os.File // nil: there is no lockspace
	fed    bool     // by this daemon, which begins without a lease
	doomed bool     // it is never fed again
}

func boottime() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) // the clock of the lease: it is there
	return time.Duration(ts.Nano())
}

// resetMachine does not use reboot(2), which waits for devices, and stops watchdogs before.
func resetMachine() error { return set("/proc", "sysrq-trigger", "b") }

// feed feeds the watchdog within the lease, and reports whether that was lost.
func (g *guard) feed() (lost bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.dog == nil || g.doomed {
		return false
	}
	if !g.leased() {
		return g.fed
	}
	_, _ = g.dog.Write([]byte{0}) // if that fails the machine is reset, which is safe
	g.fed = true
	return false
}

// doom resets the machine; if that fails, the watchdog does.
func (g *guard) doom() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.doomed = true
	return g.reset()
}

// arm has a watchdog run, and returns its time. PID 1 keeps it open: to close it, or open it again, would feed it.
func (g *guard) arm(open func() (*os.File, error)) (t time.Duration, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.dog == nil {
		dog, err := open()
		if err != nil {
			return 0, err
		}
		if err := g.keep.Put(keptWatchdog, dog); err != nil {
			closeWatchdog(dog)
			return 0, err
		}
		g.dog, g.fed = dog, false
	}
	err = sys.Control(g.dog, func(fd int) error {
		seconds, err := unix.IoctlGetUint32(fd, unix.WDIOC_GETTIMEOUT)
		t = time.Duration(seconds) * time.Second
		return err
	})
	return t, err
}

func (g *guard) disarm() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.dog == nil || g.doomed {
		return nil
	}
	if err := g.keep.Drop(keptWatchdog); err != nil {
		return err
	}
	closeWatchdog(g.dog)
	g.dog = nil
	return nil
}

// closeWatchdog stops it: "V" tells the driver that the end is meant (watchdog-api.rst of the kernel).
func closeWatchdog(f *os.File) {
	_, _ = f.WriteString("V")
	_ = f.Close()
}

// openWatchdog starts the first watchdog in the directory dev that is free and takes the time t; if there is none,
// the kernel's softdog.
func openWatchdog(dev string, t time.Duration, load func(string) error) (*os.File, error) {
	if f := freeWatchdog(dev, t); f != nil {
		return f, nil
	}
	if err := load("softdog"); err != nil {
		return nil, fmt.Errorf("a watchdog is required, but none was found: %w", err)
	}
	if f := freeWatchdog(dev, t); f != nil {
		return f, nil
	}
	return nil, errors.New("a watchdog is required, but all are in use: leave `watchdog` in [machine] empty")
}

func freeWatchdog(dev string, t time.Duration) *os.File {
	paths, _ := filepath.Glob(dev + "/watchdog[0-9]*") // the pattern is valid
	for _, path := range paths {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			continue
		}
		if sys.Control(f, func(fd int) error {
			info, err := unix.IoctlGetWatchdogInfo(fd)
			if err != nil || info.Options&(unix.WDIOF_MAGICCLOSE|unix.WDIOF_ALARMONLY) != unix.WDIOF_MAGICCLOSE {
				return errors.ErrUnsupported // it would stop when PID 1 ends the machine, or it never resets
			}
			return unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(t/time.Second))
		}) == nil {
			return f
		}
		closeWatchdog(f)
	}
	return nil
}

// watch feeds the watchdog until ctx ends. The next daemon has its time to go on with that.
func (m *Manager) watch(ctx context.Context) {
	tick := time.NewTicker(feedTime)
	defer tick.Stop()
	for ctx.Err() == nil {
		_, changed := m.Cluster.Serving().Get()
		if m.guard.feed() && ctx.Err() == nil {
			m.doom("lost contact with the cluster")
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-tick.C:
		}
	}
}

func (m *Manager) doom(why string) {
	m.Log.Error("resetting this machine to stop its writes to shared disks", "op", "dlm", "why", why)
	if err := m.guard.doom(); err != nil {
		m.Log.Error("waiting for the watchdog to reset the machine", "op", "dlm", "err", err)
	}
}
