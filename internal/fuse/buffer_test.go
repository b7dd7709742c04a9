package fuse

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The pages of the read buffer stay writable through a fork(2).
func TestResidentBuffer(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	buf, release := (&Conn{terms: Terms{MaxWrite: 1 << 20}}).residentBuffer()
	defer release()
	child, err := sys.ForkRescuer(os.Stdin, 0)
	testkit.Must(t, err)
	defer child.Close()
	var before, after unix.Rusage
	testkit.Must(t, unix.Getrusage(unix.RUSAGE_THREAD, &before))
	clear(buf[:residentSize])
	testkit.Must(t, unix.Getrusage(unix.RUSAGE_THREAD, &after))
	// The thread's other memory may fault a few times.
	if faults, pages := int(after.Minflt-before.Minflt), residentSize/os.Getpagesize(); faults >= pages {
		t.Errorf("writing %d pages has caused %d page faults", pages, faults)
	}
}
