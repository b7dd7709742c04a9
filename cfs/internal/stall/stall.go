package stall

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// interval is the time between two checks of a disk.
	interval = time.Second
	// Threshold is how long a disk may complete no request before it counts as stalled.
	Threshold = 10 * time.Second
)

// Sample is the state of a block device; see Documentation/block/stat.rst. The zero value is an idle disk.
type Sample struct {
	completed [4]string // reads, writes, discards and flushes
	Busy      bool      // requests are in flight
	// Probe is the device to read if the disk looks idle, or "". Requests that wait for a lost path may not count as
	// in flight.
	Probe string
}

// Advanced reports whether the disk has completed a request since an earlier sample.
func (s Sample) Advanced(earlier Sample) bool { return s.completed != earlier.completed }

// parse returns the zero value if text is malformed.
func parse(text string) Sample {
	f := strings.Fields(text)
	if len(f) < 16 {
		return Sample{}
	}
	return Sample{completed: [4]string{f[0], f[4], f[11], f[15]}, Busy: f[8] != "0"}
}

// Number returns the MAJOR:MINOR of a device, or "" if it is missing.
func Number(device string) string {
	var st unix.Stat_t
	if unix.Stat(device, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))
}

// Read samples the disk with the given number, without any I/O to it.
func Read(number string) Sample {
	text, _ := os.ReadFile("/sys/dev/block/" + number + "/stat") // without statistics, the disk looks idle
	return parse(string(text))
}

// meter measures how long a disk has had requests without completing any. It counts checks instead of reading a
// clock, so that a paused or starved daemon does not blame the disk.
type meter struct {
	last   Sample
	silent time.Duration
}

// check records a sample, and whether a probe is outstanding. It reports whether the disk looks idle.
func (m *meter) check(now Sample, probing bool) (idle bool) {
	progress, waiting := now.Advanced(m.last), now.Busy || probing
	m.last = now
	if m.silent += interval; progress || !waiting {
		m.silent = 0
	}
	return !progress && !waiting
}

// Probe reads one block of a disk, bypassing the cache. An error is also an answer.
func Probe(device string) {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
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

// Watch samples a disk every second, and reports how long it has been silent. It returns when ended is closed and the
// disk is not stalled, or when ctx ends. Only in the latter case can a blocked probe outlive the call.
func Watch(ctx context.Context, ended <-chan struct{}, sample func() Sample, report func(silent time.Duration)) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var m meter
	var probe chan struct{} // nil unless a probe is outstanding
	for ended != nil || probe != nil || m.silent >= Threshold {
		select {
		case <-ctx.Done():
			return
		case <-ended:
			ended = nil
		case <-probe:
			probe, m.silent = nil, 0
		case <-tick.C:
			if now := sample(); m.check(now, probe != nil) && now.Probe != "" {
				done := make(chan struct{})
				probe = done
				go func() {
					defer close(done)
					Probe(now.Probe)
				}()
			}
		}
		report(m.silent)
	}
}
