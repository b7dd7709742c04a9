package journal

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// A journal with a reused file has nothing of the last one, also for the next daemon.
func TestPool(t *testing.T) {
	var p Pool
	old, err := p.Create([]byte("a long description"), align)
	testkit.Must(t, err)
	testkit.Must(t, old.Append(true, []byte("frames")))
	old.Advance(func(in *Inbound) { in.Offset, in.Closed = 7, true })
	file := old.file
	old.Close()
	old.Close() // must not affect the pool

	j, err := p.Create([]byte("short"), align)
	testkit.Must(t, err)
	defer j.Close()
	if j.file != file || p.get() != nil {
		t.Fatal("the file was not reused exactly once")
	}
	var set []*os.File
	for _, fd := range j.set(Files{-1, -1}) {
		own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		testkit.Must(t, err)
		set = append(set, os.NewFile(uintptr(own), "stored"))
	}
	recovered, _, description, err := Open(set)
	testkit.Must(t, err)
	defer recovered.Close()
	total, _ := recovered.Logged()
	if in := recovered.Inbound(); string(description) != "short" || total != 0 || recovered.Finished() ||
		in.Offset != 0 || in.Closed {
		t.Errorf("description %q, %d bytes logged, inbound %+v", description, total, in)
	}

	testkit.Must(t, j.Append(false, make([]byte, maxPooledTraffic+1)))
	if j.Close(); p.get() != nil {
		t.Error("the pool keeps a file that occupies much memory")
	}
}
