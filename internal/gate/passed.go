package gate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// What the kernel makes of a call that a signal has interrupted (linux/errno.h). They are answers only after
// ErrInterrupted: else the program would see them.
const (
	RestartIfAsked   unix.Errno = 512 // ERESTARTSYS: EINTR after a handler without SA_RESTART, else it begins anew
	RestartUnhandled unix.Errno = 514 // ERESTARTNOHAND: EINTR after any handler, else it begins anew
)

// Call is a system call that waits at a Desk. It is for one goroutine at a time, and ends with its first answer.
type Call struct {
	Nr   int // on x86-64, or see call.Base32
	Args [6]uint64
	TID  int
	// Seq tells it from all other calls of this node since its boot.
	Seq uint64
	// Again tells that an earlier Desk had it, and may have done any part of it.
	Again bool

	desk         *Desk
	held         *held
	slot         int
	id, listener uint64
	piece        uint64 // of the relief; 0: its goroutine does not read
	answered     bool
	charge       sync.Once // see MayWait
	refund       func()    // nil unless MayWait has charged the user
}

// Int is argument i as the int that it is.
func (c *Call) Int(i int) int32 { return int32(c.Args[i]) }

// Waits reports whether it still waits. Then what was found under its TID before was the caller's.
func (c *Call) Waits() bool { return c.valid() == nil }

func (c *Call) valid() error { return sys.NotificationValid(c.held.fd, c.id) }

// Caller is who calls. ok is false if the call is its kernel's alone: the caller has a PID or IPC namespace of its
// own, is confined by what no other kernel knows (confined.go), or is gone.
func (c *Call) Caller() (who call.Caller, ok bool) {
	d := c.desk
	d.knowing.Lock()
	nested, err := d.known.nested(uint32(c.TID))
	var is identity
	if err == nil && !nested {
		is, err = d.known.of(uint32(c.TID))
	}
	ok = err == nil && !nested && is.by != labelled && d.known.inIPCNamespace(uint32(c.TID), d.ipcNS)
	d.knowing.Unlock()
	if !ok {
		return who, false
	}
	return is.Caller, c.Waits()
}

// LocalView reports whether the caller sees the processes of its node only, as under localview.
func (c *Call) LocalView() bool { return proc.LocalView(c.TID) }

func (c *Call) memory() *taskMemory {
	return &taskMemory{tid: c.TID, proc: "/proc/" + strconv.Itoa(c.TID), valid: c.valid}
}

// Read fills b from the caller's memory: all, or EFAULT.
func (c *Call) Read(at uint64, b []byte) unix.Errno {
	if len(b) > 0 && (sys.ReadMemory(c.TID, at, b) != len(b) || !c.Waits()) {
		return unix.EFAULT
	}
	return 0
}

// Write writes b to the caller's memory: all, or EFAULT.
func (c *Call) Write(at uint64, b []byte) unix.Errno {
	if len(b) == 0 {
		return 0
	}
	return c.memory().write(at, b)
}

// String reads a string of less than most bytes: or EFAULT, ENAMETOOLONG.
func (c *Call) String(at uint64, most int) (string, unix.Errno) {
	var text []byte
	for len(text) < most {
		next := at + uint64(len(text))
		b := make([]byte, min(most-len(text), int(pageSize-next%pageSize))) // the next page may be missing
		if e := c.Read(next, b); e != 0 {
			return "", e
		}
		b, _, whole := bytes.Cut(b, []byte{0})
		if text = append(text, b...); whole {
			return string(text), 0
		}
	}
	return "", unix.ENAMETOOLONG
}

// File is the caller's open file of a descriptor. The error is EBADF if it has none.
func (c *Call) File(fd int32) (*os.File, error) {
	f, none, err := callerFile(c.TID, fd, c.valid, true)
	if none {
		return nil, unix.EBADF
	}
	return f, err
}

// Aside has another goroutine read the next calls. A handler calls it before it waits for more than an answer of
// another node; else those wait for some milliseconds.
func (c *Call) Aside() {
	if c.piece != 0 && c.desk.relief.End(c.piece) {
		c.desk.another()
	}
}

// Wait is Aside for a call that may wait without a limit, on behalf of the real user uid. The context that it returns
// ends with ctx, and with the cause ErrInterrupted when the caller has a signal, is to stop, or is gone. end must be
// called. The error is ENOMEM if too many calls of that user wait.
func (c *Call) Wait(ctx context.Context, uid uint32) (_ context.Context, end func(), e unix.Errno) {
	d := c.desk
	if !d.users.Take(uid, deskSlots-deskUserCalls, deskUserCalls) { // some slots stay for those who end a wait
		return nil, nil, unix.ENOMEM
	}
	c.Aside()
	ctx, cancel := context.WithCancelCause(ctx)
	forget := d.alarms.add(c, cancel)
	return ctx, func() {
		forget()
		cancel(nil)
		d.users.Give(uid)
	}, 0
}

// MayWait reports whether the call still waits and fits into its user's share of long waits. It is safe for concurrent
// use until the handler returns.
func (c *Call) MayWait() bool {
	c.charge.Do(func() {
		who, _ := c.Caller()
		if who.PID != 0 && c.desk.users.Take(who.UID, deskSlots-deskUserCalls, deskUserCalls) {
			c.refund = func() { c.desk.users.Give(who.UID) }
		}
	})
	return c.refund != nil && c.Waits()
}

// Answer ends it with a value or, if e is not 0, with that error.
func (c *Call) Answer(value int64, e unix.Errno) {
	c.answer(func() error { return sys.AnswerNotification(c.held.fd, c.id, value, e) })
}

// Fail ends it with an error.
func (c *Call) Fail(e unix.Errno) { c.Answer(0, e) }

// Continue has the caller's kernel execute it, with what is in the caller's memory by then.
func (c *Call) Continue() {
	c.answer(func() error { return sys.ContinueNotification(c.held.fd, c.id) })
}

// NoLimit makes ContinueUntil wait for a CPU-starved caller, however long that takes.
const NoLimit = time.Duration(1<<63 - 1)

// ContinueUntil is Continue, and returns when done reports true, or else when the caller's kernel is through with the
// call, which must be one that never sleeps interruptibly: after limit at the latest. It reports what done did last.
func (c *Call) ContinueUntil(ctx context.Context, limit time.Duration, done func() bool) bool {
	const ticks = 2 // of the caller's CPU time, in proc(5): more than any such call takes
	_, before := c.state()
	c.Continue() // the caller is running when it returns
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for pause := 20 * time.Microsecond; !done(); pause = retry.Next(pause, time.Millisecond) {
		if state, used := c.state(); state != 'R' && state != 'D' || used >= before+ticks || ctx.Err() != nil {
			return done()
		}
		nap := unix.NsecToTimespec(int64(pause)) // the runtime would make it a millisecond
		_ = unix.Nanosleep(&nap, nil)
	}
	return true
}

// state is that of the caller in proc_pid_stat(5), or 0 if it is gone, and its CPU time in ticks.
func (c *Call) state() (state byte, used uint64) {
	const utime, stime = 11, 12 // after the name
	var stat [512]byte
	n, _ := sys.ReadFileAt(c.desk.ids.dir, fmt.Appendf(nil, "%d/task/%[1]d/stat\x00", c.TID), stat[:])
	text := stat[:max(n, 0)]
	fields := proc.StatFields(text)
	if len(fields) <= stime {
		return 0, 0
	}
	for _, ticks := range fields[utime : stime+1] {
		v, _ := strconv.ParseUint(ticks, 10, 64)
		used += v
	}
	return fields[0][0], used
}

// Give ends it with a descriptor of f from call.FirstFile on, by which the filter knows it.
func (c *Call) Give(f *os.File, closeOnExec bool) {
	at, e := c.desk.ids.number(uint32(c.TID))
	if e != 0 {
		c.Fail(e)
		return
	}
	c.giveAt(f, at, closeOnExec)
}

// Reserve finds a free descriptor of the caller, process pid, among so many from first on; give ends the call with
// that, and release must be called. Both are nil if there is none, or if the caller may get these by itself meanwhile.
func (c *Call) Reserve(pid, first, count int32) (give func(f *os.File, closeOnExec bool), release func()) {
	const margin = 128 // descriptors that its other threads may open
	d, dir := c.desk, strconv.Itoa(c.TID)+"/fd"
	var st unix.Stat_t // its size is how many are open
	limits, err := proc.LimitsOf(c.TID)
	if err != nil || unix.Fstatat(d.ids.dir, dir, &st, 0) != nil || st.Size+margin > int64(first) {
		return nil, nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for at := first; at < first+count && uint64(at) < limits[unix.RLIMIT_NOFILE].Cur; at++ {
		key := [2]int32{pid, at}
		if !d.reserved[key] && errors.Is(unix.Fstatat(d.ids.dir, fmt.Sprint(dir, "/", at), &st,
			unix.AT_SYMLINK_NOFOLLOW), unix.ENOENT) {
			d.reserved[key] = true
			return func(f *os.File, closeOnExec bool) { c.giveAt(f, int(at), closeOnExec) }, func() {
				d.mu.Lock()
				defer d.mu.Unlock()
				delete(d.reserved, key)
			}
		}
	}
	return nil, nil
}

func (c *Call) giveAt(f *os.File, at int, closeOnExec bool) {
	c.answer(func() error { return answerWithFile(c.held.fd, c.id, f, at, closeOnExec) })
}

func (c *Call) answer(send func() error) {
	if c.answered {
		return
	}
	c.answered = true
	if err := send(); err != nil && !errors.Is(err, unix.ENOENT) {
		c.desk.config.Log.Error("cannot answer an intercepted system call", "op", "desk",
			"err", fmt.Errorf("call %d: %w", c.Nr, err))
	}
}
