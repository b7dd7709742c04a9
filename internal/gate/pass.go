package gate

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// offAgain is where a slot on its way to a Desk says that an earlier daemon may have passed it, too.
const offAgain = offListener + 8

// offData is the offset of struct seccomp_data in a slot.
const offData = 16

// pass leaves the call in slot i to the Desk. A write to a pipe is whole, and that keeps it while the role is away.
func (g *Gate) pass(c *caught, again bool) {
	pipe, ring := -1, c.mapsRing()
	if nr := deskNumber(&c.n); g.desk != nil && (nr != call.MmapX64 && nr != call.Mmap32 || ring || c.mapsShared()) {
		pipe = g.desk()
	}
	if pipe < 0 {
		c.goOn()
		return
	}
	var slot [slotSize]byte
	copy(slot[:], g.journal.slot(c.i))
	if ring { // it may come from another process, so the Desk treats it as a new one
		binary.LittleEndian.PutUint32(slot[offData+offNr:], unix.SYS_IO_URING_SETUP)
	}
	if again {
		binary.LittleEndian.PutUint64(slot[offAgain:], 1)
	}
	for {
		_, err := unix.Write(pipe, slot[:])
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil { // more than maxPassed wait; all these calls may say so
			c.fail(unix.ENOMEM)
		}
		return
	}
}
