package sysv

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	deputyName = proc.SysVHelper
	// interruption makes a deputy's blocked call return EINTR.
	interruption = unix.SIGUSR2
	// checkTime is the interval at which a busy deputy is checked for being stopped or dead.
	checkTime = time.Second
	// briefTime is how long a call that does not block is awaited before other goroutines are given a thread.
	briefTime = time.Millisecond
	// spinTime is about twice the time that a sleeping deputy needs for such a call.
	spinTime, spinPause = 60 * time.Microsecond, 16
	// noUser is the real user ID of a deputy. Its saved ID is root's, so no other user can signal it.
	noUser = 1<<32 - 2
)

// The layout of a deputy's arena. The next iod reads it, so it must not change.
const (
	pageSize  = 4096
	offCode   = sys.ArenaData      // the handler of interruption
	offCaps   = offCode + 64       // the arguments of capset(2) around a call
	offMemory = offCode + pageSize // what the arguments of a call point to
	arenaSize = offMemory + maxMessage + pageSize
	// keptMemory bytes from offMemory on stay allocated between calls.
	keptMemory = 16 << 10
)

// field is the offset of a word in the arena that only iod uses.
type field int

const (
	fieldPID      field = 0x100 + 8*iota // of the deputy
	fieldUser                            // who is charged for it
	fieldCall                            // the callKey whose result is not in the ledger yet, or 0
	fieldOrders                          // the number of that call's orders
	fieldTries                           // the errno that means that this call would have blocked
	fieldReceives                        // 1 if it is msgrcv(2)
	fieldOwner                           // the PID whose adjustments the deputy has, or 0
	fieldOrigin                          // that process's original node
	fieldOwnLife                         // the iod.Session with that node
	fieldPeerLife
	fieldNode   // process.node
	fieldDaemon // the PID of the rexecd that is transferring an adjustment, or 0
	fieldSet    // of that adjustment
	fieldNumber
	fieldTotal    // the sum of the process's and the deputy's
	fieldMerged   // 1 if both had an adjustment
	fieldChanging // 1 if the deputy's is the valid one
	fieldCaller   // the PID that has made the last call
	fieldNr       // the number of that call
	fieldArgs     // its six arguments

	fieldPosition = fieldArgs + 6*8   // the index of that call among its orders
	fieldPartial  = fieldPosition + 8 // 1 if it has partial credentials
)

var errDeputyDead = errors.New("the helper process was killed")

// deputy is a minimal process (sys.Hollow) that executes the calls of remote processes and has its own SEM_UNDO list.
// It outlives iod, and leaves each result in shared memory. One goroutine at a time uses it.
type deputy struct {
	arena     sys.Arena
	pidfd     *os.File
	box       *keeper.Box
	last      *lastUsers
	who       *sys.Identity // its credentials; nil if unknown
	permitted uint64        // its capabilities; set with who
	unspun    int           // the remaining calls without spin
}

func (d *deputy) get(f field) int64    { return sys.LoadKept(d.arena[f:]) }
func (d *deputy) set(f field, v int64) { sys.StoreKept(d.arena[f:], v) }

func (d *deputy) setFlag(f field, on bool) {
	if on {
		d.set(f, 1)
	} else {
		d.set(f, 0)
	}
}

func mapArena(f *os.File) (sys.Arena, error) {
	b, err := unix.Mmap(int(f.Fd()), 0, arenaSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	return b, os.NewSyscallError("mmap", err)
}

// shrinkArena frees the memory of a large message, if it can.
func (d *deputy) shrinkArena() {
	_ = unix.Munlock(d.arena) // MADV_REMOVE refuses locked memory
	_ = unix.Madvise(d.arena[offMemory+keptMemory:], unix.MADV_REMOVE)
}

// close kills the process by dropping its lifeline.
func (d *deputy) close() {
	if d.box != nil {
		d.box.Drop()
	}
	_, _ = d.pidfd.Close(), unix.Munmap(d.arena)
}

func (d *deputy) signal(s unix.Signal) {
	_ = unix.PidfdSendSignal(int(d.pidfd.Fd()), s, nil, 0) // await notices its death
}

func (d *deputy) dead() bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(d.pidfd.Fd()), Events: unix.POLLIN}}, 0)
	return n > 0
}

// await waits until the orders with a number are done. When ctx ends, it interrupts a blocked call.
func (d *deputy) await(ctx context.Context, number uint32) error {
	done, interrupted := make(chan struct{}), make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(interrupted)
		for pause := time.Millisecond; !closed(done); pause = retry.Next(pause, 10*time.Millisecond) {
			d.signal(interruption) // has no effect just before the call
			sleep(context.Background(), pause, done)
		}
	})
	defer func() {
		if close(done); !stop() {
			<-interrupted
		}
	}()
	for d.arena.Await(number, checkTime) != nil {
		if d.dead() {
			return errDeputyDead
		}
		d.signal(unix.SIGCONT)
	}
	return nil
}

// awaitBrief is await for orders that do not block.
func (d *deputy) awaitBrief(ctx context.Context, number uint32) error {
	if d.spin(number) || d.arena.AwaitBriefly(number, briefTime) == nil {
		return nil
	}
	return d.await(ctx, number)
}

// spin polls for the end of some orders. If the process has its own processor, that ends sooner than a sleep would.
// After a failure it does nothing for spinPause calls, so it wastes little on a busy machine.
func (d *deputy) spin(number uint32) (done bool) {
	if d.unspun > 0 {
		d.unspun--
		return false
	}
	for began := time.Now(); d.arena.AwaitBriefly(number, 0) != nil; {
		if time.Since(began) > spinTime {
			d.unspun = spinPause
			return false
		}
	}
	return true
}

func (d *deputy) give(orders ...sys.Order) (number uint32) {
	number = d.arena.Give(int(d.get(fieldPID)), orders)
	d.signal(unix.SIGUSR1)
	return number
}

// execute runs calls that do not block, up to the first that fails. That error is a plain unix.Errno.
func (d *deputy) execute(orders ...sys.Order) error {
	if err := d.awaitBrief(context.Background(), d.give(orders...)); err != nil {
		return err
	}
	for i := range orders {
		if _, e, _ := d.arena.Result(i); e != 0 {
			return e
		}
	}
	return nil
}

func order(nr uintptr, args ...uint64) sys.Order {
	o := sys.Order{Nr: nr, Flags: sys.Needed}
	copy(o.Args[:], args)
	return o
}

// arguments returns a function that copies a fixed-size value into the arena and returns its address in the deputy.
func (d *deputy) arguments() func(value any) uint64 { return d.argumentsAt(offMemory) }

func (d *deputy) argumentsAt(next int) func(value any) uint64 {
	return func(value any) uint64 {
		at := next
		n, _ := binary.Encode(d.arena[at:], binary.NativeEndian, value) // the callers limit the size
		next += n
		return uint64(sys.ArenaAddr + at)
	}
}

// prepare sets up a new process. PID 1 ends it after the users' processes because of its name, and with SIGTERM.
func (d *deputy) prepare() error {
	const (
		handler, restorer = "\xc3", "\xb8\x0f\x00\x00\x00\x0f\x05" // RET; rt_sigreturn(2)
		hasRestorer       = 0x4000000                              // SA_RESTORER
		code              = sys.ArenaAddr + offCode
	)
	copy(d.arena[offCode:], handler+restorer)
	put := d.arguments()
	action := put([]uint64{code, hasRestorer, code + uint64(len(handler)), 0})
	return d.execute(
		order(unix.SYS_MMAP, sys.ArenaAddr, arenaSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_FIXED),
		order(unix.SYS_MPROTECT, code, pageSize, unix.PROT_READ|unix.PROT_EXEC),
		order(unix.SYS_RT_SIGACTION, uint64(interruption), action, 0, 8),
		order(unix.SYS_RT_SIGPROCMASK, unix.SIG_UNBLOCK, put(uint64(1<<(interruption-1)|1<<(unix.SIGTERM-1))), 0, 8),
		order(unix.SYS_PRCTL, unix.PR_SET_NAME, put([]byte(proc.StandIn+"\x00"))),
		order(unix.SYS_CLOSE_RANGE, 2, math.MaxUint32))
}

// semop is the deputy's sys.Semop.
func (d *deputy) semop(set int, operations []byte) error {
	if len(operations) > maxMessage {
		return unix.E2BIG
	}
	return d.execute(order(unix.SYS_SEMOP, uint64(set), d.arguments()(operations),
		uint64(len(operations)/operationSize)))
}

// undoAll applies and clears the adjustments, as an exit would (ksys_unshare in kernel/fork.c).
func (d *deputy) undoAll() {
	_ = d.execute(order(unix.SYS_UNSHARE, unix.CLONE_SYSVSEM)) // fails only if it has exited
	d.set(fieldOwner, 0)
}

// job is a call on behalf of a remote process.
type job struct {
	*operation
	pid  int32
	who  sys.Identity
	wait bool
	// partial says that who has only the effective IDs, so that EACCES is not final.
	partial bool
	waiter  *waiter // nil unless the call waits for a semaphore
	ledger  *ledger // nil if the call may be repeated
	key     callKey
}

// run does a job. If ctx ends while the call blocks, it is not done.
func (d *deputy) run(ctx context.Context, j job) (*Reply, error) {
	if err := d.become(resting(j.who)); errors.Is(err, errDeputyDead) {
		return unknownOutcome(), nil
	} else if err != nil {
		return nil, err
	}
	if j.waiter != nil {
		j.waiter.tid.Store(int32(d.get(fieldPID)))
	}
	if len(j.memory) > keptMemory {
		defer d.shrinkArena()
	}
	for ctx.Err() == nil {
		await := d.awaitBrief
		if j.wait {
			await = d.await
		}
		_ = await(ctx, d.begin(j)) // result covers its death
		d.checkRests()
		reply := d.result()
		if j.ledger != nil {
			d.last.note(d, reply)
			j.ledger.store(j.key, reply)
			d.set(fieldCall, 0)
		} else if j.writes && reply.GetValue() >= 0 {
			reply.Out = slices.Clone(d.arena[offMemory:][:len(j.memory)])
		}
		if reply.GetDone() || !j.wait {
			return reply, nil
		}
	}
	return nil, context.Cause(ctx)
}

// begin starts a job's call. The arena names the call for as long as the ledger has a provisional result for it.
func (d *deputy) begin(j job) (number uint32) {
	args, memory, busy := j.attempt(j.wait)
	if len(memory) > 0 {
		args[j.pointer] = sys.ArenaAddr + offMemory
	}
	d.set(fieldCaller, int64(j.pid))
	d.set(fieldNr, int64(j.nr))
	for i, arg := range args {
		d.set(fieldArgs+field(8*i), int64(arg))
	}
	d.setFlag(fieldReceives, j.nr == unix.SYS_MSGRCV)
	if j.nr != unix.SYS_MSGRCV {
		copy(d.arena[offMemory:], memory)
	}
	d.set(fieldTries, int64(busy))
	d.setFlag(fieldPartial, j.partial)
	orders, position := d.as(j.who, sys.Order{Nr: uintptr(j.nr), Args: args})
	d.set(fieldPosition, int64(position))
	if j.ledger != nil {
		_, last := d.arena.Last()
		d.set(fieldOrders, int64(last+1))
		d.set(fieldCall, int64(j.key.id()))
		j.ledger.claim(j.key)
	}
	return d.give(orders...)
}

// result returns the outcome of the last call of begin.
func (d *deputy) result() *Reply {
	switch value, e, ran := d.arena.Result(int(d.get(fieldPosition))); {
	case !ran:
		return unknownOutcome()
	case e == 0 && d.get(fieldReceives) != 0:
		return &Reply{Done: true, Value: value, Out: slices.Clone(d.arena[offMemory:][:typeSize+value])}
	case e == 0:
		return &Reply{Done: true, Value: value}
	case e == unix.EINTR || e == unix.Errno(d.get(fieldTries)):
		return &Reply{}
	case e == unix.EACCES && d.get(fieldPartial) != 0: // IPC_SET has overtaken the call
		return &Reply{Refused: true}
	default:
		return &Reply{Done: true, Value: -int64(e)}
	}
}

// recover ends the call that the previous iod has left, and records its outcome.
func (d *deputy) recover(l *ledger) {
	reply := &Reply{}
	if target, number := d.arena.Last(); target != 0 { // else the orders are incomplete, and are never executed
		if !d.dead() {
			ended, end := context.WithCancel(context.Background())
			end()
			d.signal(unix.SIGUSR1)
			_ = d.await(ended, number) // result covers its death
		}
		if d.get(fieldCall) != 0 && number == uint32(d.get(fieldOrders)) {
			reply = d.result()
			d.last.note(d, reply)
		}
	}
	l.store(keyOf(uint64(d.get(fieldCall))), reply)
	d.set(fieldCall, 0)
}

func unknownOutcome() *Reply { return &Reply{Done: true, Value: -int64(unix.EIO)} }

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
