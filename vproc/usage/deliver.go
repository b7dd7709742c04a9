package usage

import (
	"context"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

const (
	// leastBooked and leastTold are the CPU time that is worth an entry, and that a parent is traced for.
	leastBooked = time.Millisecond
	leastTold   = 3 * time.Millisecond
	// waitTime is how long a parent is traced that does not wait for its child, and how long it is waited for that
	// it is not traced for another child.
	waitTime = 100 * time.Millisecond
	// endTime is how long a parent is traced before that, while its child ends.
	endTime = time.Second
	// slowWaitTime is how long a parent is traced that is already waiting, and only lacks a processor.
	slowWaitTime = 10 * time.Second
)

// Deliver is for the end of a child that stands here for a process elsewhere, which has ended as ws says and used u.
// It calls end once, on the calling goroutine: that has the child end, and returns when the parent can wait for it.
// The parent's wait tells of u and of a core dump, if it begins within waitTime and the parent can be traced
// unnoticed. An error means that u does not count for the parent's children; all else was done.
func Deliver(ctx context.Context, pid int, ws unix.WaitStatus, u Usage, end func()) error {
	return here.deliver(ctx, pid, ws, u, end, waitTime)
}

func (l ledger) deliver(ctx context.Context, pid int, ws unix.WaitStatus, u Usage, end func(),
	patience time.Duration) error {
	more, err := uncountedPart(pid, u)
	if err != nil {
		end()
		return err
	}
	if _, has := l.uncounted(pid); has || more.time() >= leastBooked {
		err = l.book(pid, Account{Own: more})
	}
	if !ws.CoreDump() && u.time() < leastTold || runtime.GOARCH != "amd64" {
		end()
		return err
	}
	own, _ := proc.LogicalRelativesOf(int32(pid))
	child, gone := processOf(pid)
	if own.Parent <= 1 || gone != nil {
		end()
		return err
	}
	p := &parent{pid: int(own.Parent), child: child, ws: ws, used: u}
	turn, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	lock, busy := l.lock(turn, p.pid)
	if busy != nil {
		end()
		return err
	}
	defer func() { _ = lock.Close() }()
	p.trace(ctx, end, patience)
	return err
}

// uncountedPart returns the part of u that exceeds the kernel's counters of a process.
func uncountedPart(pid int, u Usage) (Usage, error) {
	if used := runTime(pid); used > 0 && used >= u.time() { // the counters are rounded down to ticks
		return Usage{MaxRSS: u.MaxRSS}, nil
	}
	k, err := counted(pid)
	return u.beyond(k.Own.plus(k.Children)), err
}

// runTime returns the exact CPU time of a process, or 0; see clock_getcpuclockid(3).
func runTime(pid int) time.Duration {
	const scheduler = 2 // CPUCLOCK_SCHED in include/linux/posix-timers_types.h
	var t unix.Timespec
	_ = unix.ClockGettime(int32(^pid<<3|scheduler), &t)
	return time.Duration(t.Nano())
}

// Spare waits until Deliver does not trace a process, and keeps it from that until done is called: for who wants to
// trace it. If that takes long, it is somebody else who has asked so.
func Spare(ctx context.Context, pid int) (done func()) {
	ctx, cancel := context.WithTimeout(ctx, endTime+2*waitTime)
	defer cancel()
	lock, _ := here.lock(ctx, pid)
	return func() { _ = lock.Close() }
}

// trace calls end while another thread traces the parent. By the end of that thread it is let go without a stop.
func (p *parent) trace(ctx context.Context, end func(), patience time.Duration) {
	slow, stop := context.WithTimeout(ctx, slowWaitTime)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, endTime+patience)
	defer cancel()
	seized, tracer := make(chan struct{}), 0
	var g sync.WaitGroup
	g.Go(func() {
		_ = sys.OnThread(func() error {
			tracer = unix.Gettid()
			p.seize()
			close(seized)
			p.follow(ctx, slow)
			return nil
		})
	})
	<-seized
	end()
	defer time.AfterFunc(patience, cancel).Stop()
	g.Wait()
	for began := time.Now(); len(p.threads) > 0 && time.Since(began) < patience &&
		unix.Tgkill(unix.Getpid(), tracer, 0) == nil; { // the next one is to find it free
		nap()
	}
}

// nap is the shortest sleep; the runtime would make it a millisecond.
func nap() { _ = unix.Nanosleep(&unix.Timespec{Nsec: 1000}, nil) }
