package client

import (
	"bytes"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/special"
	"ssi/internal/sys"
)

// FUSE does not report when a thread has consumed an answer, or why it sent a request. /proc shows both.
// Everything in this file is called without Client.mu.

// maxPollTime is the longest pause between two polls of the kernel.
const maxPollTime = 5 * time.Millisecond

// poll calls done with growing pauses until it returns true or Run ends.
func (c *Client) poll(done func() bool) {
	for pause := 10 * time.Microsecond; !done() && !c.stopped(); pause = min(pause+pause/2, maxPollTime) {
		nanosleep(pause)
	}
}

// threadState is the scheduler's view of a thread. It is zero for one that has ended or is not visible.
type threadState struct {
	runnable bool
	ticks    uint64 // CPU time
}

func (c *Client) threadState(tid uint32) (s threadState) {
	const state, utime, stime = 0, 11, 12 // after the command, in proc_pid_stat(5)
	name := "task/" + strconv.Itoa(int(tid)) + "/stat"
	line, _ := sys.ReadProcess(c.proc, int(tid), name, make([]byte, 1024))
	if f := proc.StatFields(line); len(f) > stime {
		user, _ := strconv.ParseUint(f[utime], 10, 64)
		system, _ := strconv.ParseUint(f[stime], 10, 64)
		s = threadState{f[state] == "R", user + system}
	}
	return s
}

// kernelStack is the text of /proc/TID/stack. It is empty if unknown, as for a thread that is on a processor.
type kernelStack []byte

func (s kernelStack) has(symbols ...string) bool {
	return slices.ContainsFunc(symbols, func(symbol string) bool { return bytes.Contains(s, []byte(symbol)) })
}

// changesFile reports whether the thread may be changing a FUSE file under its inode lock.
func (s kernelStack) changesFile(runnable bool) bool {
	return s.has(fuseSymbols) && s.has("write", "setattr", "fallocate", "fuse_link") && !s.has("fuse_dev_") &&
		(runnable || !s.awaitsInodeLock())
}

// awaitsInodeLock reports whether a sleeping thread waits for the inode lock of the file that it is to write. The
// kernel omits the scheduler's functions (stack_trace_save_tsk in kernel/stacktrace.c), which include down_write, so
// the first frame is the function that takes the lock. Any other sleep of these functions is in a callee.
func (s kernelStack) awaitsInodeLock() bool {
	line, _, _ := bytes.Cut(s, []byte("\n"))
	first := kernelStack(line)
	return !s.has("backing_file") && (first.has("down_write") ||
		first.has(fuseSymbols) && first.has("dio_lock", "write_iter", "splice_write", "file_fallocate"))
}

func (c *Client) readStack(tid uint32) (kernelStack, error) {
	return sys.ReadProcess(c.proc, int(tid), "stack", make([]byte, 4096))
}

// stack returns the kernel stack of a thread, if this kernel's stacks have passed the probe.
func (c *Client) stack(tid uint32) kernelStack {
	if !c.stacksUsable.Load() {
		return nil
	}
	stack, _ := c.readStack(tid) // empty on error
	return stack
}

// callerStack returns the kernel stack of a thread that waits for the answer to a request.
func (c *Client) callerStack(tid uint32) (stack kernelStack) {
	asleep := false
	c.poll(func() bool {
		var err error
		if stack, err = c.readStack(tid); err != nil || asleep || stack.has(fuseSymbols) {
			return true
		}
		asleep = !c.threadState(tid).runnable
		return false
	})
	return stack
}

// allThreads lists the threads of this PID namespace.
func (c *Client) allThreads() (tids []uint32) {
	pids, dir := readDirNames(c.proc, ".")
	_ = dir.Close()
	for _, pid := range pids {
		if pid[0] > '9' {
			continue
		}
		names, dir := readDirNames(c.proc, pid+"/task")
		_ = dir.Close()
		for _, name := range names {
			tid, _ := strconv.ParseUint(name, 10, 32)
			tids = append(tids, uint32(tid))
		}
	}
	return tids
}

// awaitProgress is a grace period for short paths of the kernel that do not sleep. It returns when each of the threads
// has slept, has used processor time, or was seen outside FUSE and the page cache.
func (c *Client) awaitProgress(tids []uint32) {
	runnable := map[uint32]threadState{}
	for _, tid := range tids {
		if s := c.threadState(tid); s.runnable && int(tid) != unix.Gettid() {
			runnable[tid] = s
		}
	}
	for tid, before := range runnable {
		c.poll(func() bool {
			stack := c.stack(tid)
			return len(stack) > 0 && !stack.has(fuseSymbols, "filemap_", "backing_file") ||
				c.threadState(tid) != before || int(tid) == unix.Gettid()
		})
	}
}

// systemCall returns the text of /proc/TID/syscall once a thread that has sent a request sleeps. It returns
// special.Running for a thread that keeps computing, and therefore does not wait for the answer.
func (c *Client) systemCall(tid uint32) (call string) {
	// One stall of the CPU can charge the thread many ticks, so only separate increases show that it computes.
	const busyIncreases = 3
	var last threadState
	increases := 0
	c.poll(func() bool {
		line, _ := proc.SyscallLineAt(c.proc, int(tid), make([]byte, 256)) // empty on error
		if call = string(line); call != special.Running {
			return true
		}
		now := c.threadState(tid)
		if last.runnable && now.ticks > last.ticks {
			increases++
		}
		last = now
		return increases >= busyIncreases
	})
	return call
}
