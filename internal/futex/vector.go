package futex

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// futexPrivate is FUTEX2_PRIVATE.
const futexPrivate = 128

// wait is struct futex_waitv.
type wait struct {
	Value, Address uint64
	Flags, _       uint32
}

// waitsOf returns the futexes that a thread waits for in a system call.
func waitsOf(tid int, call proc.Syscall, files map[sys.FileID]bool) []wait {
	if at, value, is := sharedWait(call); is {
		return []wait{{Value: uint64(value), Address: at}}
	}
	const maxWaits = 128 // FUTEX_WAITV_MAX
	args := call.Args
	if call.Nr == unix.SYS_FUTEX_WAIT {
		return []wait{{Value: args[1], Address: args[0], Flags: uint32(args[3])}}
	} else if call.Nr != unix.SYS_FUTEX_WAITV {
		return nil
	}
	waits := make([]wait, min(uint32(args[1]), maxWaits))
	b := make([]byte, binary.Size(waits))
	for _, at := range []uint64{args[0], args[0] + uint64(len(b)) - 1} {
		if m, is := sys.MappingAt(tid, at); is && files[m.File] { // reading the array could wait for the caller
			return nil
		}
	}
	if _, err := binary.Decode(b[:max(sys.ReadMemory(tid, args[0], b), 0)], binary.NativeEndian, waits); err != nil {
		return nil
	}
	return waits
}
