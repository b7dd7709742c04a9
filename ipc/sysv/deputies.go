package sysv

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

// At most maxDeputies work at a time, and keptDeputies stay for further calls.
const maxDeputies, keptDeputies = 4096, 8

// deputies is the pool of deputies. PID 1 stores four files for each: its arena, pidfd, lifeline and alarm.
type deputies struct {
	launcher *Launcher
	shelf    *keeper.Shelf
	program  *os.File
	// alarm is a pipe that closes when iod dies. That interrupts all blocked calls: nobody could cancel them, and they
	// might take a message for a caller that has exited.
	alarm *os.File
	pids  [pidCount]atomic.Bool // that deputies have had

	mu    sync.Mutex
	idle  []*deputy
	taken int
	users rate.Shares
}

func (all *deputies) open(l *Launcher) error {
	var err1, err2, err3 error
	all.launcher = l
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

// charge counts a deputy against a user's share. all.mu is held, as for refund.
func (all *deputies) charge(user uint32) {
	all.taken++
	all.users.Add(user)
}

func (all *deputies) refund(user uint32) {
	all.taken--
	all.users.Remove(user)
}

// reserve charges a user for a deputy, and returns an idle one if there is any.
func (all *deputies) reserve(user uint32) (*deputy, error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if !all.users.Allows(user, deputyLimit()) {
		return nil, errno.New(errno.Full, "", 0, "%d processes of other nodes wait here or have SEM_UNDO", all.taken)
	}
	all.charge(user)
	for last := len(all.idle) - 1; last >= 0; last-- {
		d := all.idle[last]
		if all.idle = all.idle[:last]; !d.dead() {
			return d, nil
		}
		d.close()
	}
	return nil, nil
}

// take returns a deputy without adjustments. It must be given back.
func (all *deputies) take(user uint32) (*deputy, error) {
	d, err := all.reserve(user)
	if err != nil {
		return nil, err
	}
	if d == nil {
		d = &deputy{}
		if err := all.start(d); err != nil {
			d.close()
			all.mu.Lock()
			defer all.mu.Unlock()
			all.refund(user)
			if all.launcher.ctx.Err() != nil {
				return nil, errStopping
			}
			return nil, errno.New(errno.Full, "", 0, "start a helper process: %w", err)
		}
	}
	d.set(fieldUser, int64(user))
	return d, nil
}

func (all *deputies) give(d *deputy) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.refund(uint32(d.get(fieldUser))); len(all.idle) >= keptDeputies {
		d.close()
	} else {
		all.idle = append(all.idle, d)
	}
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
	all.pids[pid-firstPID].Store(true)
	d.box, err = all.shelf.Put(arena, d.pidfd, lifeline, alarm)
	return err
}

// inherit takes the files of a deputy of the previous iod. It returns the deputy if that has a process's adjustments.
func (all *deputies) inherit(files []*os.File, l *ledger) (d *deputy, err error) {
	defer keeper.CloseAll(files)
	if len(files) < 3 {
		return nil, fmt.Errorf("only %d files are stored", len(files))
	}
	d = &deputy{}
	if d.pidfd, err = sys.Dup(files[1]); err == nil {
		d.arena, err = mapArena(files[0])
	}
	if err == nil {
		if d.recover(l); d.get(fieldOwner) != 0 {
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

// had reports whether a deputy has had a PID.
func (all *deputies) had(pid int32) bool {
	return pid >= firstPID && pid < firstPID+pidCount && all.pids[pid-firstPID].Load()
}

func (all *deputies) busy() int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.taken
}

// run has any deputy do a job.
func (all *deputies) run(ctx context.Context, j job) (*Reply, error) {
	d, err := all.take(j.who.EUID)
	if err != nil {
		return nil, err
	}
	defer all.give(d)
	return d.run(ctx, j)
}
