package sys

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestCacheInHugePages(t *testing.T) {
	page := hugePageSize()
	content := bytes.Repeat([]byte("0123456789"), int(page)/4) // two and a half huge pages
	f, err := MemoryFile("test", 0, content)
	testkit.Must(t, err)
	defer f.Close()
	testkit.Eventually(t, "no page is busy", func() bool {
		err = CacheInHugePages(f)
		return !errors.Is(err, unix.EAGAIN)
	})
	if page == 0 {
		if !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("without huge pages: got %v", err)
		}
		return
	}
	testkit.Must(t, err)

	room, err := unix.MmapPtr(-1, 0, nil, 4*page, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	testkit.Must(t, err)
	defer func() { testkit.Must(t, unix.MunmapPtr(room, 4*page)) }()
	at, err := unix.MmapPtr(int(f.Fd()), 0, unsafe.Add(room, -uintptr(room)%page), uintptr(len(content)), unix.PROT_READ,
		unix.MAP_PRIVATE|unix.MAP_FIXED)
	testkit.Must(t, err)
	if !bytes.Equal(unsafe.Slice((*byte)(at), len(content)), content) {
		t.Error("the contents have changed")
	}
	smaps, err := os.ReadFile("/proc/self/smaps")
	testkit.Must(t, err)
	_, rest, _ := strings.Cut(string(smaps), fmt.Sprintf("\n%x-", uintptr(at)))
	_, rest, _ = strings.Cut(rest, "ShmemPmdMapped:")
	if got, want := strings.Fields(rest)[0], fmt.Sprint(2*page>>10); got != want {
		t.Errorf("another mapping has %s KiB in huge pages, want %s", got, want)
	}
}

// TestRereadInHugePages: a file in small pages that this process has mapped gets huge pages if an uncached one does.
func TestRereadInHugePages(t *testing.T) {
	page := max(int(hugePageSize()), 2<<20)
	block := bytes.Repeat([]byte("01234567"), 512)
	create := func() *os.File {
		f, err := os.CreateTemp(t.TempDir(), "")
		testkit.Must(t, err)
		t.Cleanup(func() { _ = f.Close() })
		for range 3 * page / len(block) {
			_, err := f.Write(block)
			testkit.Must(t, err)
		}
		testkit.Must(t, f.Sync())
		return f
	}
	f, uncached := create(), create()
	testkit.Must(t, unix.Fadvise(int(uncached.Fd()), 0, 0, unix.FADV_DONTNEED))
	want := hugePageSize() != 0 && readsHuge(int(uncached.Fd()), page, page)
	mem, err := unix.Mmap(int(f.Fd()), 0, 3*page, unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_POPULATE)
	testkit.Must(t, err)
	defer func() { testkit.Must(t, unix.Munmap(mem)) }()
	err = RereadInHugePages(f.Name())
	if got := readsHuge(int(f.Fd()), page, page); got != want || err != nil && !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("huge pages: %v, want %v; error %v", got, want, err)
	}
	if !bytes.Equal(mem, bytes.Repeat(block, len(mem)/len(block))) {
		t.Error("the contents have changed")
	}
}
