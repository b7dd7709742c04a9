package mqueue

import (
	"bytes"
	"context"
	"encoding/binary"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

// A handle's record has its Kept in the first page, and then up to maxCalls outcomes of whole pages. Older versions
// read only the first page.
const (
	pageSize = 4096
	// Offsets in an outcome: the call's number, a result that shows that the helper has started, the call's result,
	// and what mq_receive(3) has written.
	offCall, offStarted, offResult, offPriority, offMessage = 0, 8, 16, 24, 32
	// helperTime limits the wait for the helper of a killed daemon.
	helperTime = 5 * time.Second
)

// outcome is shared memory that receives the result of a send or receive, even if the daemon is killed meanwhile.
type outcome []byte

func (o outcome) call() uint64  { return uint64(sys.LoadKept(o[offCall:])) }
func (o outcome) result() int64 { return sys.LoadKept(o[offResult:]) }
func (o outcome) started() bool { return sys.LoadKept(o[offStarted:]) != sys.NotMade }

// assign prepares it for a call.
func (o outcome) assign(call uint64) {
	sys.StoreKept(o[offCall:], 0)
	sys.StoreKept(o[offStarted:], sys.NotMade)
	sys.StoreKept(o[offResult:], sys.NotMade)
	clear(o[offPriority:offMessage])
	sys.StoreKept(o[offCall:], int64(call))
}

// execute makes a call that does not block, as who or else as this daemon. A helper process makes it, because a thread
// that is killed cannot record its result.
func (o outcome) execute(who *Who, c sys.Call) *Reply {
	as := sys.Identity{Self: true}
	if who != nil {
		as = who.identity()
	}
	c.Kept = o[offResult:]
	_ = sys.Deputize(as, []sys.Call{{Nr: unix.SYS_GETPID, Kept: o[offStarted:]}, c}) // o shows a failure
	if !o.started() {
		return &Reply{Errno: uint32(unix.ENOMEM)}
	}
	return o.reply()
}

func (o outcome) reply() *Reply {
	switch n := o.result(); {
	case n == sys.NotMade:
		return &Reply{Errno: uint32(unix.EIO)}
	case n < 0:
		return &Reply{Errno: uint32(-n)}
	default:
		return &Reply{Message: bytes.Clone(o[offMessage:][:n]), Priority: binary.NativeEndian.Uint32(o[offPriority:])}
	}
}

func (h *handle) outcomeSize() int64 {
	_, size, _ := h.attributes()
	return (offMessage + size + pageSize - 1) &^ (pageSize - 1)
}

// outcomeFor assigns an outcome that no remembered call needs, and maps a new one if necessary.
func (h *handle) outcomeFor(call uint64) (outcome, error) {
	var free outcome
	for _, o := range h.outcomes {
		if o.call() == call || free == nil && h.replies[o.call()] == nil {
			free = o
		}
	}
	if free == nil {
		size := h.outcomeSize()
		at := pageSize + int64(len(h.outcomes))*size
		err := h.record.Truncate(at + size)
		if err == nil {
			free, err = unix.Mmap(int(h.record.Fd()), at, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		}
		if err != nil {
			return nil, err
		}
		h.outcomes = append(h.outcomes, free)
	}
	free.assign(call)
	return free, nil
}

// lockRecord takes a lock that lasts until this daemon and its helpers, which share its descriptors, have all exited.
func lockRecord(record *os.File) error {
	return unix.FcntlFlock(record.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
}

// awaitHelper reports whether the helper of the previous daemon is known to have finished with o.
func awaitHelper(record *os.File, o outcome) bool {
	ctx, cancel := context.WithTimeout(context.Background(), helperTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		if o.result() != sys.NotMade || lockRecord(record) == nil {
			return true
		}
	}
	return false
}

// recover takes the outcomes from the record of the previous daemon. A call whose outcome stays unknown gets EIO.
func (h *handle) recover(record *os.File) {
	st, err := record.Stat()
	if err != nil {
		return
	}
	all, err := unix.Mmap(int(record.Fd()), 0, int(st.Size()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return
	}
	defer func() { _ = unix.Munmap(all) }()
	for at, size := int64(pageSize), h.outcomeSize(); at+size <= st.Size(); at += size {
		switch old := outcome(all[at:][:size]); {
		case !slices.Contains(h.kept.Calls, old.call()) || !awaitHelper(record, old):
		case old.result() >= 0:
			if o, err := h.outcomeFor(old.call()); err == nil {
				copy(o, old[:offMessage+old.result()])
			}
			h.replies[old.call()] = old.reply()
		case old.result() != sys.NotMade || !old.started(): // it had no effect, and may be repeated
			h.forgetCalls(old.call())
		}
	}
	_ = h.save() // else the next daemon answers EIO
}
