package inspect

import (
	"os"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// Requests are counted although they start on one CPU and end on another.
func TestAIOContexts(t *testing.T) {
	in := load(t)
	var ids [6]uint64 // more than the first table holds
	for i := range ids {
		id, err := sys.NewAIOContext(uint32(200 + i))
		testkit.Must(t, err)
		defer id.Destroy()
		ids[i] = uint64(id)
	}
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer func() { _, _ = r.Close(), w.Close() }()
	const busy, commandPoll = 4, 5
	check := func(inFlight int) {
		t.Helper()
		all, err := in.AIOContexts(os.Getpid())
		testkit.Must(t, err)
		for i, id := range ids {
			want := AIOContext{Capacity: uint32(200 + i)}
			if i == busy {
				want.InFlight = int64(inFlight)
			}
			if all[id] != want || len(all) != len(ids) {
				t.Errorf("context %d of %d is %+v, want %+v", i, len(all), all[id], want)
			}
		}
	}
	check(0)

	runtime.LockOSThread() // the thread ends with the test
	var allowed unix.CPUSet
	testkit.Must(t, unix.SchedGetaffinity(0, &allowed))
	iocb, submitted := &[8]uint64{2: commandPoll | uint64(r.Fd())<<32, 3: unix.POLLIN}, 0
	for cpu := 0; submitted < min(allowed.Count(), 100); cpu++ {
		var one unix.CPUSet
		if one.Set(cpu); !allowed.IsSet(cpu) {
			continue
		}
		testkit.Must(t, unix.SchedSetaffinity(0, &one))
		if _, _, e := unix.Syscall(unix.SYS_IO_SUBMIT, uintptr(ids[busy]), 1, uintptr(unsafe.Pointer(&iocb))); e != 0 {
			t.Fatal(e)
		}
		submitted++
		check(submitted)
	}
	_, err = w.WriteString("x") // completes them all
	testkit.Must(t, err)
	check(0)
}
