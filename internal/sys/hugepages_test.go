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
	err = CacheInHugePages(f)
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
