package sys

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// PageRegion is struct page_region of PAGEMAP_SCAN(2const): pages next to each other that are of one kind.
type PageRegion struct{ Start, End, Categories uint64 }

// Categories of pages.
const (
	pageWatched = 1 << 0
	PageWritten = 1 << 1 // not watched, or written to since WrittenPages has told of it
	pageFile    = 1 << 2
	pagePresent = 1 << 3
	pageSwapped = 1 << 4
	pageZero    = 1 << 5
	PageGuard   = 1 << 8 // MADV_GUARD_INSTALL; told from Linux 6.15 on
)

const pagemapScan = 0xc0606610

// OwnPages finds the pages between two addresses that a process has written to: not those that a file has, too, nor
// the page of zeros. fd is its proc_pid_pagemap(5).
// It is much quicker if it is told that the memory is anonymous.
func OwnPages(fd int, start, end uint64, anonymous bool) ([]PageRegion, error) {
	if anonymous {
		return scan(fd, start, end, 0, 0, pageZero)
	}
	return scan(fd, start, end, 0, 0, pageZero|pageFile)
}

// WrittenPages finds anonymous ones that are watched (Watch) and were written to since it has last told of them.
func WrittenPages(fd int, start, end uint64) ([]PageRegion, error) {
	const protect = 1 // PM_SCAN_WP_MATCHING
	return scan(fd, start, end, protect, pageWatched|PageWritten, pageZero)
}

func scan(fd int, start, end, flags, need, not uint64) (all []PageRegion, err error) {
	found := make([]PageRegion, 256)
	var pin runtime.Pinner
	defer pin.Unpin()
	pin.Pin(&found[0])
	for tell := uint64(PageGuard); start < end; {
		arg := struct{ size, flags, start, end, reached, vec, room, most, inverted, all, any, tell uint64 }{
			size: 96, flags: flags, start: start, end: end, vec: uint64(uintptr(unsafe.Pointer(&found[0]))),
			room: uint64(len(found)), inverted: not, all: not | need,
			any: pagePresent | pageSwapped, tell: tell | PageWritten}
		n, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), pagemapScan, uintptr(unsafe.Pointer(&arg)))
		switch {
		case e == unix.EINVAL && tell != 0:
			tell = 0
		case e != 0:
			return nil, e
		default:
			all, start = append(all, found[:n]...), arg.reached
		}
	}
	return all, nil
}
