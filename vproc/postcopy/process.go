package postcopy

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
)

// servedAreas is the starts and ends of those of a process whose missing pages a userfaultfd serves.
func servedAreas(pid int) (areas [][2]uint64) {
	smaps, _ := proc.File(pid, "smaps") // it has ended
	var a [2]uint64
	for line := range strings.Lines(string(smaps)) {
		if key, flags, _ := strings.Cut(line, " "); strings.Contains(key, "-") {
			_, _ = fmt.Sscanf(key, "%x-%x", &a[0], &a[1]) // the kernel has written it
		} else if f := strings.Fields(flags); key == "VmFlags:" && slices.Contains(f, "um") &&
			!slices.Contains(f, "ui") { // not the shared memory of ipc/dsm
			areas = append(areas, a)
		}
	}
	return areas
}

// isServed reports whether any of the servedAreas overlaps a range.
func isServed(pid int, start, end uint64) bool {
	return slices.ContainsFunc(servedAreas(pid), func(a [2]uint64) bool { return a[0] < end && start < a[1] })
}

// Await waits until a process has all its pages, for Patience at most. Any process of root may.
func Await(ctx context.Context, pid int) {
	if servesItself(pid) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	for range retry.Until(ctx, 2*time.Millisecond, 200*time.Millisecond) {
		if !isServed(pid, 0, math.MaxUint64) {
			return
		}
	}
}

// servesItself reports whether a process has a userfaultfd of its own.
func servesItself(pid int) bool {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // it has ended
	return slices.ContainsFunc(fds, func(fd int) bool {
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
		return file == "anon_inode:[userfaultfd]"
	})
}

// kill ends the processes of spaces that are lost, first that of a PID, and returns which they were.
func kill(first int, spaces []*space) (killed []int) {
	pids, _ := proc.Numbers("/proc") // else they get SIGBUS
	pids = slices.Insert(slices.DeleteFunc(pids, func(pid int) bool { return pid == first }), 0, first)
	for _, pid := range pids {
		pidfd, err := unix.PidfdOpen(pid, 0)
		if err != nil {
			continue
		}
		if lacksOf(pid, spaces) && unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0) == nil {
			killed = append(killed, pid)
		}
		_ = unix.Close(pidfd)
	}
	return killed
}

// The bits of an entry of proc_pid_pagemap(5) that say that there is something. Poison counts as swapped.
const present, swapped = 1 << 63, 1 << 62

// lacksOf reports whether a process has one of some spaces that are lost. The kernel does not tell whose a userfaultfd
// is: so a page that the process lacks is poisoned in these, which shows if it is its.
func lacksOf(pid int, spaces []*space) bool {
	pagemap, err := os.Open(fmt.Sprintf("/proc/%d/pagemap", pid))
	if err != nil {
		return false
	}
	defer func() { _ = pagemap.Close() }()
	room := make([]byte, pageSize)
	entries := func(start, end uint64) []uint64 {
		n, _ := pagemap.ReadAt(room[:min((end-start)/pageSize*8, pageSize)], int64(start/pageSize*8))
		all := make([]uint64, n/8)
		_, _ = binary.Decode(room, binary.NativeEndian, all) // there is room for them
		return all
	}
	for _, a := range servedAreas(pid) {
		for at := a[0]; at < a[1]; at += pageSize / 8 * pageSize {
			i := slices.IndexFunc(entries(at, a[1]), func(e uint64) bool { return e&(present|swapped) == 0 })
			if i < 0 {
				continue
			}
			at += uint64(i) * pageSize
			for _, s := range spaces {
				_ = s.uffd.Poison(at) // it has none there
			}
			return slices.ContainsFunc(entries(at, at+pageSize), func(e uint64) bool { return e&swapped != 0 })
		}
	}
	return false
}
