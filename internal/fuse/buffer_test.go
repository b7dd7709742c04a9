package fuse

import (
	"os"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The largest request fills a read buffer without page faults, also after a fork(2).
func TestResidentBuffer(t *testing.T) {
	c := &Conn{terms: Terms{MaxWrite: 1 << 20}}
	buf, release := c.residentBuffer()
	defer release()
	checkResident(t, c.newBuffer())
	child, err := sys.ForkRescuer(os.Stdin, 0)
	testkit.Must(t, err)
	defer child.Close()
	checkResident(t, buf)
}

func checkResident(t *testing.T, buf []byte) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, after unix.Rusage
	testkit.Must(t, unix.Getrusage(unix.RUSAGE_THREAD, &before))
	_, _, e := unix.Syscall(unix.SYS_GETRANDOM, uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)), 0)
	if e != 0 {
		t.Fatal(e)
	}
	testkit.Must(t, unix.Getrusage(unix.RUSAGE_THREAD, &after))
	// The thread's other memory may fault a few times.
	if faults, pages := int(after.Minflt-before.Minflt), len(buf)/os.Getpagesize(); faults >= pages/2 {
		t.Errorf("writing %d pages has caused %d page faults", pages, faults)
	}
}
