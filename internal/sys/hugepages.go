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

// rereadTries is how often RereadInHugePages drops one part. Another thread may use a small page of it meanwhile.
const rereadTries = 4

// CacheInHugePages moves the cached contents of f into huge pages, for all processes that map it; see MADV_COLLAPSE in
// madvise(2). It reads the whole file. The error wraps errors.ErrUnsupported if the kernel or the file system cannot
// do that, or if the administrator has turned huge pages off. After EAGAIN, another call may succeed.
func CacheInHugePages(f *os.File) error {
	return withHugeParts(f, func(fd int, size, page int) error {
		return withAligned(fd, 0, size, page, func(mem []byte) error {
			err := unix.Madvise(mem, unix.MADV_COLLAPSE)
			if errors.Is(err, unix.EINVAL) {
				return fmt.Errorf("madvise: %w", errors.ErrUnsupported)
			}
			return os.NewSyscallError("madvise", err)
		})
	})
}

// RereadInHugePages is for a file that CacheInHugePages cannot move. It drops the file from the page cache and reads
// it again, because ext4 and XFS read whole huge pages for a mapping with MADV_HUGEPAGE (do_sync_mmap_readahead in
// mm/filemap.c). It stops with errors.ErrUnsupported at the first part for which that has no effect, for example
// because another process has mapped it.
func RereadInHugePages(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	var fs unix.Statfs_t
	if unix.Statfs(path, &fs) != nil || fs.Type != unix.EXT4_SUPER_MAGIC && fs.Type != unix.XFS_SUPER_MAGIC {
		return errors.ErrUnsupported
	}
	return withHugeParts(f, func(fd int, size, page int) error {
		if readsHuge(fd, 0, page) && readsHuge(fd, size-page, page) { // an earlier call has finished
			return nil
		}
		for offset := size - page; offset >= 0; offset -= page { // the first part has the busy code of the runtime
			for try := 0; !readsHuge(fd, offset, page); try++ {
				if try == rereadTries {
					return errors.ErrUnsupported
				}
				evict(fd, offset, page)
			}
		}
		return nil
	})
}

// withHugeParts calls do with the size of the whole huge pages of f, if it has any.
func withHugeParts(f *os.File, do func(fd int, size, page int) error) error {
	page := int(hugePageSize())
	if page == 0 {
		return errors.ErrUnsupported
	}
	info, err := f.Stat()
	if err != nil || info.Size() < int64(page) {
		return err
	}
	return Control(f, func(fd int) error {
		// Dirty pages cannot be moved, and a program that was just installed has some.
		_ = unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
		return do(fd, int(info.Size())/page*page, page)
	})
}

// withAligned calls do with a part of a file, mapped at a multiple of page.
func withAligned(fd, offset, size, page int, do func([]byte) error) error {
	room, err := unix.MmapPtr(-1, 0, nil, uintptr(size+page), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	defer func() { _ = unix.MunmapPtr(room, uintptr(size+page)) }()
	at := unsafe.Add(room, -uintptr(room)%uintptr(page))
	_, err = unix.MmapPtr(fd, int64(offset), at, uintptr(size), unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_FIXED)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	return do(unsafe.Slice((*byte)(at), size))
}

// readsHuge reads a part of a file, and reports whether it is in one huge page.
func readsHuge(fd, offset, page int) (is bool) {
	_ = withAligned(fd, offset, page, page, func(mem []byte) error {
		_, _ = unix.Madvise(mem, unix.MADV_HUGEPAGE), unix.Madvise(mem, unix.MADV_POPULATE_READ) // see smaps
		smaps, _ := ReadKernelFile("/proc/self/smaps")
		_, own, _ := strings.Cut(string(smaps), fmt.Sprintf("\n%x-", uintptr(unsafe.Pointer(&mem[0]))))
		_, huge, _ := strings.Cut(own, "FilePmdMapped:")
		kib := 0
		_, _ = fmt.Sscan(huge, &kib)
		is = kib<<10 == page
		return nil
	})
	return is
}

// evict drops a part of a file from the page cache, even if this process executes it. The process then reads it back
// in huge pages. All calls are only advice.
func evict(fd, offset, size int) {
	var st unix.Stat_t
	_ = unix.Fstat(fd, &st)
	maps, _ := ReadKernelFile("/proc/self/maps")
	var own [][2]uintptr // addresses and lengths
	for line := range strings.Lines(string(maps)) {
		var start, end, from int
		var mode, device string
		var inode uint64
		_, err := fmt.Sscanf(line, "%x-%x %s %x %s %d", &start, &end, &mode, &from, &device, &inode)
		first, last := max(start, start+offset-from), min(end, start+offset+size-from)
		if err == nil && inode == st.Ino && !strings.Contains(mode, "w") && first < last {
			own = append(own, [2]uintptr{uintptr(first), uintptr(last - first)})
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, uintptr(start), uintptr(end-start), unix.MADV_HUGEPAGE)
		}
	}
	// Raw calls do not wake the runtime's monitor, which would map pages again.
	_, _, _ = unix.RawSyscall6(unix.SYS_FADVISE64, uintptr(fd), uintptr(offset), uintptr(size), unix.FADV_DONTNEED,
		0, 0)
	for _, part := range own {
		_, _, _ = unix.RawSyscall(unix.SYS_MADVISE, part[0], part[1], unix.MADV_PAGEOUT)
	}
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
