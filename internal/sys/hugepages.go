package sys

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

const hugePageSettings = "/sys/kernel/mm/transparent_hugepage/"

// CacheInHugePages moves the cached contents of f into huge pages, for all processes that map it; see MADV_COLLAPSE in
// madvise(2). It reads the whole file. The error wraps errors.ErrUnsupported if the kernel or the file system cannot
// do that, or if the administrator has turned huge pages off. After EAGAIN, another call may succeed.
func CacheInHugePages(f *os.File) error {
	page := hugePageSize()
	if page == 0 {
		return errors.ErrUnsupported
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	size := uintptr(info.Size()) / page * page
	if size == 0 {
		return nil
	}
	room, err := unix.MmapPtr(-1, 0, nil, size+page, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	defer func() { _ = unix.MunmapPtr(room, size+page) }()
	aligned := unsafe.Add(room, -uintptr(room)%page)
	return Control(f, func(fd int) error {
		// Dirty pages cannot be moved, and a program that was just installed has some.
		_ = unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
		if _, err := unix.MmapPtr(fd, 0, aligned, size, unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_FIXED); err != nil {
			return os.NewSyscallError("mmap", err)
		}
		err := unix.Madvise(unsafe.Slice((*byte)(aligned), size), unix.MADV_COLLAPSE)
		if errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("madvise: %w", errors.ErrUnsupported)
		}
		return os.NewSyscallError("madvise", err)
	})
}

// hugePageSize returns the size of a transparent huge page in bytes, or 0 if they are turned off.
func hugePageSize() uintptr {
	enabled, _ := os.ReadFile(hugePageSettings + "enabled")
	text, _ := os.ReadFile(hugePageSettings + "hpage_pmd_size")
	size, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	if err != nil || strings.Contains(string(enabled), "[never]") {
		return 0
	}
	return uintptr(size)
}
