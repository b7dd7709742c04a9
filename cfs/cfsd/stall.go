package cfsd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// diskPoll is the interval between two checks of a served disk.
	diskPoll = time.Second
	// stallTime is how long a disk may complete no request before the daemon stops waiting for its server.
	stallTime = 10 * time.Second
	// DeviceDir has a link to the device of each served disk.
	DeviceDir = "/run/ssi/disks"
)

// diskCounters is a sample of a block device's statistics; see Documentation/block/stat.rst.
type diskCounters struct {
	completed [4]string // reads, writes, discards and flushes
	busy      bool      // requests are in flight
}

// parseCounters returns the zero value if text is malformed.
func parseCounters(text string) diskCounters {
	f := strings.Fields(text)
	if len(f) < 16 {
		return diskCounters{}
	}
	return diskCounters{completed: [4]string{f[0], f[4], f[11], f[15]}, busy: f[8] != "0"}
}

// readCounters samples the disk of m without any I/O to it.
func readCounters(m Mount) diskCounters {
	number := m.Dev
	var st unix.Stat_t
	if unix.Stat(filepath.Join(DeviceDir, m.Name()), &st) == nil { // Btrfs has an anonymous Dev
		number = fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))
	}
	text, _ := os.ReadFile("/sys/dev/block/" + number + "/stat") // without statistics, the disk looks idle
	return parseCounters(string(text))
}

// stallMeter measures how long a disk has had requests without completing any. It counts checks instead of reading a
// clock, so that a paused or starved daemon does not blame the disk.
type stallMeter struct {
	last   diskCounters
	silent time.Duration
}

// check records a sample, and whether a probe is outstanding. It reports whether the disk looks idle.
func (s *stallMeter) check(now diskCounters, probing bool) (idle bool) {
	progress, waiting := now.completed != s.last.completed, now.busy || probing
	s.last = now
	if s.silent += diskPoll; progress || !waiting {
		s.silent = 0
	}
	return !progress && !waiting
}

// probeDisk reads one block of a disk, bypassing the cache. An error is also an answer.
func probeDisk(m Mount) {
	fd, err := unix.Open(filepath.Join(DeviceDir, m.Name()), unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(fd) }()
	aligned, err := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err == nil {
		_, _ = unix.Read(fd, aligned)
		_ = unix.Munmap(aligned)
	}
}

// watchDisk maintains e.silent. It returns when ended is closed and the disk is not stalled, because unmounting a
// stalled disk would block the node daemon.
//
// A shared disk that looks idle is probed: requests that wait for a lost path may not count as in flight. A mirror is
// not watched, because DRBD suspends I/O on purpose.
func (d *daemon) watchDisk(m Mount, e *export, ended <-chan struct{}) {
	tick := time.NewTicker(diskPoll)
	defer tick.Stop()
	var meter stallMeter
	var probe chan struct{} // nil unless a probe is outstanding
	for ended != nil || probe != nil || e.stalled() {
		select {
		case <-ended:
			ended = nil
		case <-probe:
			probe, meter.silent = nil, 0
		case <-tick.C:
			now, _ := d.current().Mount(m.Name())
			if now.Shared.Mirrored() {
				meter.silent = 0
			} else if meter.check(readCounters(m), probe != nil) && now.Shared.Reserved() {
				done := make(chan struct{})
				probe = done
				go func() {
					defer close(done)
					probeDisk(m)
				}()
			}
		}
		e.silent.Store(int64(meter.silent))
	}
}
