package iod

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	// quietTime is how often a retired daemon tries to exit, and drainTime how long it then blocks critical sections.
	quietTime, drainTime = time.Second / 3, time.Second / 2
	// handoverFile exists from an exit outside all critical sections until the next daemon starts. It has the slots.
	handoverFile = keeper.RunDir + "/iod.handover"
)

// awaitRetirement waits until the daemon is retired and no program would notice its exit. If it returns true, the
// process must exit at once. Unless the next daemon is known to take over, that requires this one to be unused.
func (h *Host) awaitRetirement(ctx context.Context, retired <-chan os.Signal, parts []Part) bool {
	select {
	case <-retired:
	case <-ctx.Done():
	}
	for calls := h.Transport.Served(); retry.Pause(ctx, quietTime) == nil; calls = h.Transport.Served() {
		if h.handOver(parts) || !slices.ContainsFunc(parts, Part.inUse) && calls == h.Transport.Served() {
			return true
		}
	}
	return false
}

func (p Part) inUse() bool    { return p.InUse != nil && p.InUse() || p.volatile() }
func (p Part) volatile() bool { return p.Volatile != nil && p.Volatile() }

// handOver ends the critical sections for good, if the next daemon can take over everything.
func (h *Host) handOver(parts []Part) bool {
	possible := func() bool { return keeper.CanHandOver(keeper.RunDir) && !slices.ContainsFunc(parts, Part.volatile) }
	if !possible() {
		return false
	}
	// If the file cannot be written, the daemon stays pending until it is unused.
	if h.Sections.close(drainTime) && possible() && whole.Write(handoverFile, 0o600, h.slots.encode()) == nil {
		return true
	}
	h.Sections.open()
	return false
}

// takeOver consumes the file that handOver has left, if any.
func (h *Host) takeOver() error {
	text, err := os.ReadFile(handoverFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	h.HandedOver = true
	return errors.Join(err, os.Remove(handoverFile), h.slots.decode(text))
}
