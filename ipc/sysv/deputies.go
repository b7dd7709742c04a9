package sysv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

// At most maxDeputies wait or have adjustments, and another quickDeputies execute calls that do not wait.
// keptDeputies stay for further calls.
const maxDeputies, quickDeputies, keptDeputies = 4096, 16, 8

// deputies is the pool of deputies. PID 1 stores four files for each: its arena, pidfd, lifeline and alarm.
type deputies struct {
	launcher *Launcher
	shelf    *keeper.Shelf
	program  *os.File
	// alarm is a pipe that closes when iod dies. That interrupts all blocked calls: nobody could cancel them, and they
	// might take a message for a caller that has exited.
	alarm *os.File
	last  *lastUsers
	quick *rate.Semaphore // of quickDeputies

	mu    sync.Mutex
	idle  []*deputy
	taken int
	users rate.Shares
}

func (all *deputies) open(l *Launcher) error {
	var err1, err2, err3 error
	all.launcher, all.quick = l, rate.NewSemaphore(quickDeputies, ledgerSlots)
	all.shelf, err1 = keeper.NewShelf()
	all.program, err2 = sys.MemoryFile(deputyName, 0, sys.Hollow())
	all.alarm, err3 = newWriteEnd()
	return cmp.Or(err1, err2, err3)
}

// deputyLimit leaves most descriptors to the other subsystems. A deputy needs three.
func deputyLimit() int {
	var files unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files) // cannot fail
	return int(min(files.Cur/12, maxDeputies))
}

// charge counts a deputy against a user's share. all.mu is held.
func (all *deputies) charge(user uint32) {
	all.taken++
	all.users.Add(user)
}

func (all *deputies) refund(user uint32) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.taken--
	all.users.Remove(user)
}

// reserve charges a user for a deputy.
func (all *deputies) reserve(user uint32) error {
	all.mu.Lock()
	defer all.mu.Unlock()
	if !all.users.Allows(user, deputyLimit()) {
		return errno.New(errno.Full, "", 0, "%d processes of other nodes wait here or have SEM_UNDO", all.taken)
	}
	all.charge(user)
	return nil
}

// popIdle returns an idle deputy, or nil.
func (all *deputies) popIdle() *deputy {
	all.mu.Lock()
	defer all.mu.Unlock()
	for last := len(all.idle) - 1; last >= 0; last-- {
		d := all.idle[last]
		if all.idle = all.idle[:last]; !d.dead() {
			return d
		}
		d.close()
	}
	return nil
}

// get returns a deputy without adjustments. It must be put back.
func (all *deputies) get() (*deputy, error) {
	if d := all.popIdle(); d != nil {
		return d, nil
	}
	d := &deputy{last: all.last}
	if err := all.start(d); err != nil {
		d.close()
		if all.launcher.ctx.Err() != nil {
			return nil, errStopping
		}
		return nil, errno.New(errno.Full, "", 0, "start a helper process: %w", err)
	}
	return d, nil
}

func (all *deputies) put(d *deputy) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if len(all.idle) >= keptDeputies {
		d.close()
	} else {
		all.idle = append(all.idle, d)
	}
}

// take is like get, but charges a user until give.
func (all *deputies) take(user uint32) (*deputy, error) {
	if err := all.reserve(user); err != nil {
		return nil, err
	}
	d, err := all.get()
	if err != nil {
		all.refund(user)
		return nil, err
	}
	d.set(fieldUser, int64(user))
	return d, nil
}

func (all *deputies) give(d *deputy) {
	all.refund(uint32(d.get(fieldUser)))
	all.put(d)
}

// start creates the process of d.
func (all *deputies) start(d *deputy) error {
	arena, err1 := sys.MemoryFile(deputyName, 0, nil)
	lifeline, err2 := newWriteEnd()
	defer func() { _, _ = arena.Close(), lifeline.Close() }()
	err := cmp.Or(err1, err2, arena.Truncate(arenaSize))
	if err == nil {
		d.arena, err = mapArena(arena)
	}
	if err != nil {
		return err
	}
	started := d.arena.Give(0, nil)
	pid, err := all.launcher.start(arena, lifeline, all.program)
	if err != nil {
		return err
	}
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	d.pidfd = os.NewFile(uintptr(pidfd), "pidfd")
	d.set(fieldPID, int64(pid))
	if err := d.await(context.Background(), started); err != nil {
		return err
	}
	if err := d.prepare(); err != nil {
		return err
	}
	return all.keep(d, arena, lifeline)
}

// keep stores a deputy's files for the next iod.
func (all *deputies) keep(d *deputy, arena, lifeline *os.File) error {
	fd, err := reopen(all.alarm, unix.O_RDONLY)
	if err != nil {
		return err
	}
	alarm, pid := os.NewFile(uintptr(fd), "alarm"), int(d.get(fieldPID))
	defer func() { _ = alarm.Close() }()
	if !d.dead() { // else another process may have the PID
		for _, c := range signalOnHangUp(fd, pid, interruption) {
			if _, err := unix.FcntlInt(uintptr(fd), int(c.Args[1]), int(c.Args[2])); err != nil {
				return os.NewSyscallError("fcntl", err)
			}
		}
	}
	all.last.addDeputy(pid)
	d.box, err = all.shelf.Put(arena, d.pidfd, lifeline, alarm)
	return err
}

// inherit takes the files of a deputy of the previous iod. It returns the deputy if that has a process's adjustments.
func (all *deputies) inherit(files []*os.File, l *ledger) (d *deputy, err error) {
	defer keeper.CloseAll(files)
	if len(files) < 3 {
		return nil, fmt.Errorf("only %d files are stored", len(files))
	}
	d = &deputy{last: all.last}
	if d.pidfd, err = sys.Dup(files[1]); err == nil {
		d.arena, err = mapArena(files[0])
	}
	if err == nil {
		if d.recover(l); d.get(fieldOwner) != 0 {
			d.dropUser()
			err = all.keep(d, files[0], files[2])
		}
	}
	if d.box == nil {
		d.close()
		return nil, err
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	all.charge(uint32(d.get(fieldUser)))
	return d, nil
}

func (all *deputies) busy() int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.taken
}

// run has any deputy do a job.
func (all *deputies) run(ctx context.Context, j job) (*Reply, error) {
	if !j.wait {
		return all.runQuick(ctx, j)
	}
	d, err := all.take(j.who.EUID)
	if err != nil {
		return nil, err
	}
	defer all.give(d)
	return d.run(ctx, j)
}

// runQuick does a job that does not wait. It is not charged, because it may release the waiters that fill a share.
func (all *deputies) runQuick(ctx context.Context, j job) (*Reply, error) {
	if err := all.quick.Acquire(ctx, j.who.EUID); errors.Is(err, rate.ErrQueueFull) {
		return nil, errno.New(errno.Full, "", 0, "wait for a helper process: %w", err)
	} else if err != nil {
		return nil, context.Cause(ctx)
	}
	defer all.quick.Release(j.who.EUID)
	d, err := all.get()
	if err != nil {
		return nil, err
	}
	defer all.put(d)
	return d.run(ctx, j)
}
