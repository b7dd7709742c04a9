package inject

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A thread of a parked or occupied process need not return to its program, so it can make all calls of a Batch without
// stopping. It runs loop, sets a word in memory, and parks itself. The tracer polls that word and then interrupts it.
// A signal would save the polling, but would reach the program if the tracer died.

// loop executes the orders at BX until one has a negative number, or fails and must not. It then sets the byte at R12.
const loop = "" +
	"\x48\x8b\x03\x48\x85\xc0\x78\x33" + // next: MOVQ (BX), AX; TESTQ AX, AX; JS done
	"\x48\x8b\x7b\x08\x48\x8b\x73\x10\x48\x8b\x53\x18" + // the arguments: DI, SI, DX
	"\x4c\x8b\x53\x20\x4c\x8b\x43\x28\x4c\x8b\x4b\x30" + // R10, R8, R9
	"\x0f\x05\x48\x89\x43\x40" + // SYSCALL; MOVQ AX, 64(BX)
	"\x48\x3d\x01\xf0\xff\xff\x72\x07" + // CMPQ AX, $-4095; JCS on
	"\x48\x83\x7b\x38\x00\x75\x06" + // CMPQ 56(BX), $0; JNE done
	"\x48\x83\xc3\x48\xeb\xc5" + // on: ADDQ $72, BX; JMP next
	"\x41\xc6\x04\x24\x01" // done: MOVB $1, (R12)

const (
	// orderSize is the size of an order: the number of a call, its arguments, whether it must succeed, and its result.
	orderSize = 9 * 8
	// maxLoops is the number of threads that run at a time.
	maxLoops = 32
	// maxPoll is the longest interval between polls. Before that, they delay a batch by at most an eighth.
	maxPoll = 20 * time.Millisecond
)

// Batches has a Batch for some threads of a process.
type Batches map[*Thread]*Batch

// Of returns the Batch of a thread, which is empty at first.
func (all Batches) Of(t *Thread) *Batch {
	if all[t] == nil {
		all[t] = &Batch{}
	}
	return all[t]
}

// RunAll runs batches in any order, and at the same time if the process is parked or occupied. An error of a thread
// other than the main one names it.
func (p *Process) RunAll(all Batches) error {
	var runs []*looping
	for _, t := range p.Threads {
		if b := all[t]; b != nil && len(b.calls) > 0 {
			runs = append(runs, &looping{Thread: t, batch: b})
		}
	}
	for some := range slices.Chunk(runs, maxLoops) {
		if p.canLoop() && (len(some) > 1 || len(some[0].batch.calls) > 1) {
			if err := p.runLoops(some); err != nil {
				return err
			}
			continue
		}
		for _, l := range some {
			if err := l.run(l.batch, func() error { return l.oneByOne(l.batch) }); err != nil {
				return l.wrap(err)
			}
		}
	}
	return nil
}

// canLoop is false if the process has a seccomp filter, which would judge all remaining calls if the tracer died.
func (p *Process) canLoop() bool { return p.occupied || p.parkAt == parkOffset }

// looping is a thread that runs loop.
type looping struct {
	*Thread
	batch        *Batch
	data, orders int // positions in the scratch memory
	running      bool
	err          error
}

func (t *Thread) wrap(err error) error {
	if err != nil && t.TID != t.p.PID {
		return fmt.Errorf("thread %d: %w", t.TID, err)
	}
	return err
}

// runLoops runs up to maxLoops batches. The scratch memory starts with one byte for each, which loop sets.
func (p *Process) runLoops(runs []*looping) (err error) {
	size := maxLoops
	for _, l := range runs {
		l.data, l.orders = size, size+len(l.batch.data)
		size = l.orders + orderSize*len(l.batch.calls) + 8
	}
	if err := cmp.Or(p.makeRoom(size), p.hold()); err != nil {
		return err
	}
	memory := make([]byte, maxLoops, size)
	for _, l := range runs {
		memory = l.batch.appendOrders(memory, p.scratch+uint64(l.data))
	}
	if _, err := p.Memory.WriteAt(memory, int64(p.scratch)); err != nil {
		return err
	}
	for i, l := range runs {
		r := l.Registers.Calling(p.code+loopOffset, 0, [6]uint64{})
		r.BX, r.R12 = p.scratch+uint64(l.orders), p.scratch+uint64(i)
		if l.running = l.tracee().SetRegisters(r) == nil && unix.PtraceCont(l.TID, 0) == nil; !l.running {
			l.err = ErrEnded
		}
	}
	p.awaitLoops(runs)
	p.stopLoops(runs)
	_, failed := p.Memory.ReadAt(memory, int64(p.scratch))
	for i, l := range runs {
		if l.err = cmp.Or(l.err, failed); l.err == nil && memory[i] == 0 {
			l.err = errUnfinished
		} else if l.err == nil {
			l.err = l.batch.takeResults(memory[l.data:])
		}
		err = cmp.Or(err, l.wrap(l.err))
	}
	return err
}

// appendOrders appends the data of a batch, which will be at base, and then its orders.
func (b *Batch) appendOrders(memory []byte, base uint64) []byte {
	b.link(base)
	memory = append(memory, b.data...)
	for _, c := range b.calls {
		a := c.at(base)
		for _, word := range [...]uint64{uint64(c.nr), a[0], a[1], a[2], a[3], a[4], a[5], uint64(len(c.what)), 0} {
			memory = binary.NativeEndian.AppendUint64(memory, word)
		}
	}
	return binary.NativeEndian.AppendUint64(memory, 1<<63)
}

// takeResults reads what appendOrders has appended, after loop has run.
func (b *Batch) takeResults(memory []byte) error {
	b.copyBack(memory)
	for i, c := range b.calls {
		c.Value = int64(binary.NativeEndian.Uint64(memory[len(b.data)+orderSize*(i+1)-8:]))
		if err := c.failure(); err != nil {
			return err
		}
	}
	return nil
}

// awaitLoops waits until each thread has finished or failed, or the process has lost its memory.
func (p *Process) awaitLoops(runs []*looping) {
	done := make([]byte, len(runs))
	for began, busy := time.Now(), true; busy; {
		if waited := time.Since(began); waited < eagerTime {
			nap()
		} else {
			_ = unix.Nanosleep(&unix.Timespec{Nsec: int64(min(waited/8, maxPoll))}, nil)
		}
		if sys.ReadMemory(p.Task(), p.scratch, done) < len(done) &&
			(p.Main().ended() || p.Read(p.scratch, done) != nil) {
			return
		}
		busy = false
		for i, l := range runs {
			if l.running && done[i] == 0 {
				l.step(unix.WNOHANG)
				busy = busy || l.running
			}
		}
	}
}

// step lets the thread continue after a stop, if there is one.
func (l *looping) step(flags int) {
	ws, there, err := l.wait(flags)
	if there {
		var signal int
		if signal, err = l.passOn(ws); err == nil && unix.PtraceCont(l.TID, signal) != nil {
			err = ErrEnded
		}
	}
	l.running, l.err = err == nil, err
}

// stopLoops stops the threads that run. Their stops are not ordered, so any of them can report a group-stop.
func (p *Process) stopLoops(runs []*looping) {
	for _, l := range runs {
		if l.running {
			_ = l.tracee().Interrupt() // wait reports any error
		}
	}
	signaled := false
	for _, l := range runs {
		for l.running {
			ws, _, err := l.wait(0)
			signal := 0
			if err == nil {
				signal, err = l.passOn(ws)
			}
			if l.running, l.err = err == nil && ws>>16 != unix.PTRACE_EVENT_STOP, err; l.running {
				_, _ = l.tracee().Interrupt(), unix.PtraceCont(l.TID, signal) // likewise
			}
		}
		signaled = signaled || p.signaled
	}
	p.signaled = signaled
}
