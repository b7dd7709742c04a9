package locktab

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"ssi/internal/api"
	"ssi/internal/proc"
)

// devices maps mount points to device numbers in the notation of proc_locks(5).
type devices map[string]string

func devicesOf(mounts []proc.Mount, shared []string) devices {
	all := devices{}
	for _, m := range mounts {
		var major, minor uint32
		if !strings.HasPrefix(m.Kind, "fuse") || !slices.Contains(shared, m.Dir) {
			continue
		}
		if _, err := fmt.Sscanf(m.Dev, "%d:%d", &major, &minor); err == nil {
			all[m.Dir] = fmt.Sprintf("%02x:%02x", major, minor)
		}
	}
	return all
}

// parseLocks returns the granted locks that a proc_locks(5) lists on the given devices.
func parseLocks(text string, on devices) (locks []api.FileLock) {
	for line := range strings.Lines(text) {
		for mount, device := range on {
			l := api.FileLock{Mount: mount, End: math.MaxInt64}
			var number, pid int
			var kind, mode, end string
			_, err := fmt.Sscanf(line, "%d: %s ADVISORY %s %d "+device+":%d %d %s",
				&number, &kind, &mode, &pid, &l.Inode, &l.Start, &end)
			if err == nil && end != "EOF" {
				l.End, err = strconv.ParseUint(end, 10, 64)
			}
			if err == nil {
				l.Flock, l.Write = kind == "FLOCK", mode == "WRITE"
				l.PID = uint32(max(pid, 0)) // an open file description lock has -1
				locks = append(locks, l)
			}
		}
	}
	return locks
}

// conflict reports whether two locks of different owners exclude each other.
func conflict(a, b api.FileLock) bool {
	return a.Mount == b.Mount && a.Inode == b.Inode && a.Flock == b.Flock && (a.Write || b.Write) &&
		(a.Flock || a.Start <= b.End && b.Start <= a.End)
}

// appendLocks continues a proc_locks(5) with the locks on the given devices. A blocked request follows the first lock
// that blocks it. A request that nothing blocks is about to be granted, and is left out.
func appendLocks(text []byte, locks []api.FileLock, on devices) []byte {
	slices.SortFunc(locks, func(a, b api.FileLock) int {
		return cmp.Or(cmp.Compare(a.Mount, b.Mount), cmp.Compare(a.Inode, b.Inode), cmp.Compare(a.Start, b.Start),
			cmp.Compare(a.PID, b.PID))
	})
	number := 0
	for line := range bytes.Lines(text) {
		before, _, _ := bytes.Cut(line, []byte(":"))
		number, _ = strconv.Atoi(string(before)) // written by the kernel
	}
	waiting := slices.DeleteFunc(slices.Clone(locks), func(l api.FileLock) bool { return !l.Waiting })
	for _, held := range locks {
		device, mounted := on[held.Mount]
		if held.Waiting || !mounted {
			continue
		}
		number++
		text = fmt.Appendf(text, "%d: %s\n", number, describe(held, device))
		waiting = slices.DeleteFunc(waiting, func(w api.FileLock) bool {
			blocked := conflict(held, w) && (w.Flock || w.PID != held.PID)
			if blocked {
				text = fmt.Appendf(text, "%d: -> %s\n", number, describe(w, device))
			}
			return blocked
		})
	}
	return text
}

// describe formats a lock like lock_get_status in fs/locks.c.
func describe(l api.FileLock, device string) string {
	kind, mode, end := "POSIX", "READ", "EOF"
	if l.Flock {
		kind, l.Start = "FLOCK", 0
	} else if l.End < math.MaxInt64 {
		end = strconv.FormatUint(l.End, 10)
	}
	if l.Write {
		mode = "WRITE"
	}
	return fmt.Sprintf("%s  ADVISORY  %s %d %s:%d %d %s", kind, mode, l.PID, device, l.Inode, l.Start, end)
}
