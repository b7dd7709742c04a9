package usage

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// ledger is a directory with a file for each entry, whose name is the PID.
type ledger string

// here is that of this node.
const here ledger = keeper.RunDir + "/usage"

const (
	// sweepTime is how often writers look for entries of processes that are gone.
	sweepTime = time.Minute
	// lockTime is how long a writer waits for another one, which must have been stopped then.
	lockTime = time.Second
)

// process names one: no other has had that inode for its pidfd.
type process struct {
	PID  int32
	Life uint64
}

// processOf is who has a PID now, also as a zombie.
func processOf(pid int) (process, error) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return process{}, fmt.Errorf("process %d: %w", pid, err)
	}
	defer func() { _ = unix.Close(fd) }()
	life, err := sys.Inode(fd)
	return process{int32(pid), life}, err
}

func (p process) gone() bool {
	now, _ := processOf(int(p.PID))
	return now != p
}

// entry is what the kernel has not counted for a process.
type entry struct {
	head
	below []child
}

type head struct {
	Of   process
	More Account
}

// child is the sum of the entry of one, which is for its parent when that has waited.
type child struct {
	Of  process
	Sum Usage
}

// settle counts the children that are gone.
func (e *entry) settle() {
	e.below = slices.DeleteFunc(e.below, func(c child) bool {
		gone := c.Of.gone()
		if gone {
			e.More.Children = e.More.Children.plus(c.Sum)
		}
		return gone
	})
}

// settleEvery spares a parent of many children a look at each of them for each new one.
const settleEvery = 64

// note takes the news of a child, and reports whether that is any.
func (e *entry) note(c child) bool {
	i := slices.IndexFunc(e.below, func(was child) bool { return was.Of == c.Of })
	if i < 0 && c.Sum.time() == 0 {
		return false
	}
	if i >= 0 {
		e.below = slices.Delete(e.below, i, i+1)
	}
	if n := len(e.below); n < settleEvery || n%settleEvery == 0 {
		e.settle()
	}
	e.below = append(e.below, c)
	return true
}

// sum is what wait(2) is going to leave out.
func (e *entry) sum() Usage {
	u := e.More.Own.plus(e.More.Children)
	for _, c := range e.below {
		u = u.plus(c.Sum)
	}
	return u
}

func (l ledger) path(pid int) string { return string(l) + "/" + strconv.Itoa(pid) }

// load reads the entry under a PID, whosever it is.
func (l ledger) load(pid int) (e entry, ok bool) {
	b, _ := os.ReadFile(l.path(pid))
	size := binary.Size(e.head)
	if len(b) < size {
		return e, false
	}
	e.below = make([]child, (len(b)-size)/binary.Size(child{}))
	return e, wire.Decode(b[:size], &e.head) && wire.Decode(b[size:], e.below)
}

// entryOf is that of a process, or a new one.
func (l ledger) entryOf(p process) entry {
	if e, ok := l.load(int(p.PID)); ok && e.Of == p {
		return e
	}
	return entry{Of: p}
}

func (l ledger) store(e *entry) error {
	next := string(l) + "/next"
	if err := os.WriteFile(next, wire.Append(wire.Append(nil, e.head), e.below), 0o600); err != nil {
		return err
	}
	return os.Rename(next, l.path(int(e.Of.PID)))
}

// Uncounted is what must be added to the kernel's counters of a process; ok is false if it has no entry.
func Uncounted(pid int) (more Account, ok bool) { return here.uncounted(pid) }

// AllUncounted is that of each process that has an entry.
func AllUncounted() map[int]Account {
	all := map[int]Account{}
	pids, _ := proc.Numbers(string(here)) // or there is no ledger yet
	for _, pid := range pids {
		if more, ok := Uncounted(pid); ok {
			all[pid] = more
		}
	}
	return all
}

func (l ledger) uncounted(pid int) (Account, bool) {
	e, ok := l.load(pid)
	if !ok || e.Of.gone() {
		return Account{}, false
	}
	e.settle()
	return e.More, true
}

// book gives a process an entry, and notes it for its ancestors. A machine without ssi has no ledger.
func (l ledger) book(pid int, more Account) error {
	p, err := processOf(pid)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), lockTime)
	defer cancel()
	lock, err := l.lock(ctx, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }()
	e := l.entryOf(p)
	e.settle()
	e.More = more
	for err = l.store(&e); err == nil; err = l.store(&e) {
		c := child{e.Of, e.sum()}
		heir, ok := heirOf(int(c.Of.PID))
		if e = l.entryOf(heir); !ok || !e.note(c) {
			break
		}
	}
	if err = cmp.Or(err, l.sweep(lock)); err != nil {
		return fmt.Errorf("record the CPU time of process %d: %w", pid, err)
	}
	return nil
}

// heirOf is the parent of a process, if the time of its children counts for that: not for who ignores SIGCHLD.
func heirOf(pid int) (process, bool) {
	r, _ := proc.LogicalRelativesOf(int32(pid))
	if r.Parent <= 1 {
		return process{}, false
	}
	p, err := processOf(int(r.Parent))
	status, _ := proc.File(int(r.Parent), "status")
	return p, err == nil && !hasChildSignal(status, "SigIgn")
}

// hasChildSignal reports whether SIGCHLD is in a set of proc_pid_status(5).
func hasChildSignal(status []byte, set string) bool {
	signals, _ := strconv.ParseUint(string(proc.Field(status, set)), 16, 64)
	return signals>>(unix.SIGCHLD-1)&1 != 0
}

// lock takes one of the locks, until the file is closed.
func (l ledger) lock(ctx context.Context, which int) (*os.File, error) {
	_ = os.Mkdir(string(l), 0o700) // or it is there
	f, err := os.OpenFile(string(l)+"/lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for range retry.Until(ctx, 100*time.Microsecond, 2*time.Millisecond) {
		if err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK,
			&unix.Flock_t{Type: unix.F_WRLCK, Start: int64(which), Len: 1}); err == nil {
			return f, nil
		}
	}
	_ = f.Close()
	return nil, fmt.Errorf("lock %s: %w", f.Name(), err)
}

// sweep removes the entries of processes that were gone at the sweep before: Of has been asked by now. The lock has
// the time of that sweep, and the entries that it has found have none.
func (l ledger) sweep(lock *os.File) error {
	last, err := lock.Stat()
	if err != nil || time.Since(last.ModTime()).Abs() < sweepTime {
		return err
	}
	pids, err := proc.Numbers(string(l))
	for _, pid := range pids {
		if e, ok := l.load(pid); ok && !e.Of.gone() {
			continue
		}
		if file, err := os.Stat(l.path(pid)); err == nil && file.ModTime().Unix() == 0 {
			_ = os.Remove(l.path(pid))
		} else {
			_ = os.Chtimes(l.path(pid), time.Time{}, time.Unix(0, 0))
		}
	}
	return cmp.Or(err, os.Chtimes(lock.Name(), time.Time{}, time.Now()))
}
