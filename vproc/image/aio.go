package image

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/socket"
)

// An AIO context (io_setup(2)) is named by the address of its ring of events. Its Area has no access rights, and only
// reserves that address until the new ring is moved there. See docs/decisions/0115-aio-contexts.md.

const (
	aioRingName = "/[aio] (deleted)"
	// aioSlotSize is that of an event, and of the header that precedes them.
	aioSlotSize = 32
	// aioTimeout is how long a process stays frozen for its requests to end.
	aioTimeout = 250 * time.Millisecond
)

// aioHeader is the start of struct aio_ring in fs/aio.c.
type aioHeader struct{ ID, Slots, Head, Tail uint32 }

// aioSlots returns the number of events for which the ring in an area has room.
func (a *Area) aioSlots() uint32 { return uint32(a.size()/aioSlotSize - 1) }

// aioSlot returns the address of an event.
func (a *Area) aioSlot(i uint32) uint64 { return a.Start + uint64(1+i%a.aioSlots())*aioSlotSize }

func (a *Area) validAIO() bool {
	return a.Aio == nil || a.size() >= pageSize && a.Aio.Head < a.aioSlots() && len(a.Aio.Events)%aioSlotSize == 0
}

// takeAIO must precede takeFiles, because a request that ends can signal an eventfd.
func (s *Snapshot) takeAIO() (err error) {
	isRing := func(a area) bool { return a.name == aioRingName }
	if !slices.ContainsFunc(s.areas, isRing) {
		return nil
	}
	contexts, err := aioContexts(s.survey.inspector, s.p.PID)
	if err != nil {
		return fmt.Errorf("it has an AIO context, whose requests cannot be counted: %w", err)
	}
	for i := range s.areas {
		a := &s.areas[i]
		if !isRing(*a) {
			continue
		}
		c, own := contexts[a.Start]
		if !own {
			return a.wrap(errors.New("the mapping is the AIO ring of another process"))
		} else if c.InFlight != 0 {
			return fmt.Errorf("it has %d AIO requests in flight; %w", c.InFlight, socket.ErrBusy)
		} else if err := s.takeRing(a.Area, c.Capacity); err != nil {
			return a.wrap(err)
		}
		a.Flags, a.written = nil, 0
	}
	return nil
}

// aioContexts returns the contexts of a frozen process, after their requests have ended or aioTimeout has passed.
func aioContexts(in *inspect.Inspector, pid int) (all map[uint64]inspect.AIOContext, err error) {
	if in == nil {
		if in, err = inspect.Load(); err != nil {
			return nil, err
		}
		defer in.Close()
	}
	busy := func(c inspect.AIOContext) bool { return c.InFlight != 0 }
	poll.Until(context.Background(), aioTimeout, func() bool {
		all, err = in.AIOContexts(pid)
		return err != nil || !slices.ContainsFunc(slices.Collect(maps.Values(all)), busy)
	})
	return all, err
}

func (s *Snapshot) takeRing(a *Area, capacity uint32) error {
	var h aioHeader
	if err := s.p.Read(a.Start, &h); err != nil {
		return err
	} else if h.Slots != a.aioSlots() || h.Tail >= h.Slots {
		return errors.New("the process has changed the AIO ring")
	}
	a.Aio = &AioRing{Capacity: capacity, Head: h.Head % h.Slots}
	unread := (h.Slots + h.Tail - a.Aio.Head) % h.Slots
	if unread >= h.Slots/4*3 { // one CPU may not get the last batch of slots; see get_reqs_available
		return fmt.Errorf("it has %d unread AIO events; %w", unread, socket.ErrBusy)
	}
	for i := range unread {
		var event [aioSlotSize]byte
		if err := s.p.Read(a.aioSlot(a.Aio.Head+i), &event); err != nil {
			return err
		}
		a.Aio.Events = append(a.Aio.Events, event[:]...)
	}
	return nil
}

// aioCapacity returns the argument of io_setup(2) that gives a ring of the area's size, on a machine with so many
// possible CPUs. See ioctx_alloc and aio_setup_ring in fs/aio.c.
func (a *Area) aioCapacity(cpus int) (_ uint32, ok bool) {
	for _, capacity := range []uint32{a.Aio.Capacity, (a.aioSlots() - 2) / 2} {
		size := (2*max(uint64(capacity), 4*uint64(cpus)) + 3) * aioSlotSize
		if (size+pageSize-1)/pageSize*pageSize == a.size() {
			return capacity, true
		}
	}
	return 0, false
}

func (a *Area) isAIO() bool { return a.Aio != nil }

// checkAIO fails unless this machine can create the contexts.
func (r *Restorer) checkAIO() error {
	if !slices.ContainsFunc(r.Areas, (*Area).isAIO) {
		return nil
	}
	cpus, err := ebpf.PossibleCPU()
	used, err1 := readCount("/proc/sys/fs/aio-nr")
	limit, err2 := readCount("/proc/sys/fs/aio-max-nr")
	if err = cmp.Or(err, err1, err2); err != nil {
		return fmt.Errorf("it has an AIO context: %w", err)
	}
	for _, a := range r.Areas {
		if !a.isAIO() {
			continue
		}
		capacity, ok := a.aioCapacity(cpus)
		if !ok {
			return fmt.Errorf("its AIO ring of %d bytes is too small for a machine with %d CPUs", a.size(), cpus)
		}
		a.Aio.Capacity, used = capacity, used+uint64(capacity)
	}
	if used > limit {
		return fmt.Errorf("its AIO contexts need fs.aio-max-nr to be at least %d", used)
	}
	return nil
}

func readCount(path string) (uint64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(string(bytes.TrimSpace(text)), 10, 64)
}

// makeAIO creates the contexts. All areas must be mapped, or the kernel might put a new ring in the place of one.
func (r *Restorer) makeAIO() (err error) {
	if !slices.ContainsFunc(r.Areas, (*Area).isAIO) {
		return nil
	}
	restore, err := keepOnOneCPU(r.p.PID) // each CPU that submits a request reserves more slots
	if err != nil {
		return fmt.Errorf("its AIO contexts: %w", err)
	}
	defer func() { err = cmp.Or(err, restore()) }()
	for _, a := range r.Areas {
		if !a.isAIO() {
			continue
		}
		if err := r.makeRing(a); err != nil {
			return fmt.Errorf("its AIO context at %#x: %w", a.Start, err)
		}
	}
	return nil
}

func keepOnOneCPU(tid int) (restore func() error, _ error) {
	var allowed, first unix.CPUSet
	if err := unix.SchedGetaffinity(tid, &allowed); err != nil {
		return nil, os.NewSyscallError("sched_getaffinity", err)
	}
	for cpu := 0; first.Count() == 0; cpu++ { // the set is never empty
		if allowed.IsSet(cpu) {
			first.Set(cpu)
		}
	}
	set := func(cpus *unix.CPUSet) error {
		return os.NewSyscallError("sched_setaffinity", unix.SchedSetaffinity(tid, cpus))
	}
	return func() error { return set(&allowed) }, set(&first)
}

func (r *Restorer) makeRing(a *Area) error {
	var b inject.Batch
	id := make([]byte, 8)
	b.Call("io_setup", unix.SYS_IO_SETUP, a.Aio.Capacity, id)
	ready := b.Call("eventfd", unix.SYS_EVENTFD2, 0, 0)
	if err := r.p.Main().Run(&b); err != nil {
		return err
	}
	b = inject.Batch{}
	b.Call("move the ring", unix.SYS_MREMAP, binary.NativeEndian.Uint64(id), a.size(), a.size(),
		unix.MREMAP_MAYMOVE|unix.MREMAP_FIXED, a.Start)
	a.advanceRing(&b, ready.Value)
	b.Call("close", unix.SYS_CLOSE, ready.Value)
	var h aioHeader
	unread := uint32(len(a.Aio.Events) / aioSlotSize)
	if err := cmp.Or(r.p.Main().Run(&b), r.p.Read(a.Start, &h)); err != nil {
		return err
	} else if h != (aioHeader{h.ID, a.aioSlots(), a.Aio.Head, (a.Aio.Head + unread) % a.aioSlots()}) {
		return fmt.Errorf("the new ring differs: %+v", h)
	}
	for i := range unread {
		if err := r.putPages(a.aioSlot(a.Aio.Head+i), a.Aio.Events[i*aioSlotSize:][:aioSlotSize]); err != nil {
			return err
		}
	}
	return nil
}

// advanceRing brings the head and tail of a new ring to their old positions, which a program that reads the ring
// itself may have in its registers. Each step is a request that polls a writable descriptor, and so ends at once.
func (a *Area) advanceRing(b *inject.Batch, writable int64) {
	const commandPoll, perCall = 5, 32 // IOCB_CMD_POLL; every context has room for so many
	iocb := b.Words(0, 0, commandPoll|writable<<32, unix.POLLOUT, 0, 0, 0, 0)
	list := b.Words(slices.Repeat([]any{iocb}, perCall)...)
	events := b.Words(slices.Repeat([]any{0}, perCall*aioSlotSize/8)...)
	for left := int(a.Aio.Head); left > 0; left -= perCall {
		b.Call("io_submit", unix.SYS_IO_SUBMIT, a.Start, min(left, perCall), list)
		b.Call("io_getevents", unix.SYS_IO_GETEVENTS, a.Start, 0, perCall, events, 0)
	}
	for left := len(a.Aio.Events) / aioSlotSize; left > 0; left -= perCall {
		b.Call("io_submit", unix.SYS_IO_SUBMIT, a.Start, min(left, perCall), list)
	}
}
