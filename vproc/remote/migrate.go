package remote

import (
	"bytes"
	"encoding/binary"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// migrateBit is SIGMIGRATE in a set of signals.
	migrateBit = 1 << (call.SIGMIGRATE - 1)
	// blockable is the signals below 32 that can be blocked, but for SIGTRAP, which a tracer may need.
	blockable = (1<<31 - 1) &^ (1<<(unix.SIGKILL-1) | 1<<(unix.SIGSTOP-1) | 1<<(unix.SIGTRAP-1))
	// blockTime is how long a process must block all signals to be believed: shells and the C library do so for a
	// moment around fork(2), and would die of the signal afterwards.
	blockTime = 50 * time.Millisecond
	// codeQueue is SI_QUEUE.
	codeQueue = -1
)

// toNative is for a call that means a process of this node.
func (m *Remote) toNative(r *call.Request, pid id.PID) call.Outcome {
	reply, taken := m.moves(r, int(pid))
	return call.Outcome{Continue: !taken, Reply: reply}
}

// moves has a process moved if r sends it SIGMIGRATE and it does not take that itself. Else the kernel is to send it.
func (m *Remote) moves(r *call.Request, pid int) (reply call.Reply, taken bool) {
	if m.cfg.Move == nil || !r.SendsMigrate() {
		return reply, false
	}
	status, _ := proc.File(pid, "status")
	process, err := strconv.Atoi(string(proc.Field(status, "Tgid")))
	if err != nil {
		return call.Reply{Errno: unix.ESRCH}, true
	}
	threads := threadsOf(process)
	switch r.Nr {
	case call.Tkill:
		threads = []int{pid}
	case call.Tgkill, call.RtTgsigqueueinfo:
		if threads = []int{int(r.Int(1))}; unix.Tgkill(pid, threads[0], 0) != nil {
			return reply, false
		}
	}
	if (signalsIn(status, "SigCgt")|signalsIn(status, "SigIgn"))&migrateBit != 0 || m.blocked(threads) {
		return reply, false
	}
	var value *int32
	if len(r.In) == call.SiginfoSize {
		if info := sys.DecodeSiginfo(r.In); info.Code == codeQueue {
			value = new(int32(info.Value))
		}
	}
	return call.Reply{Errno: m.cfg.Move(&r.Caller, id.PID(process), value)}, true
}

func signalsIn(status []byte, set string) uint64 {
	signals, _ := strconv.ParseUint(string(proc.Field(status, set)), 16, 64) // or it has ended
	return signals
}

// blocked reports whether all threads block SIGMIGRATE, and mean it. One that is moved blocks all for its tracer.
func (m *Remote) blocked(threads []int) bool {
	for began := time.Now(); ; {
		all := false
		if slices.ContainsFunc(threads, func(tid int) bool {
			status, _ := proc.File(tid, "status")
			mask := signalsIn(status, "SigBlk") | awaited(tid)
			full := mask&blockable == blockable
			all = all || full
			return mask&migrateBit == 0 || full && string(proc.Field(status, "TracerPid")) != "0"
		}) {
			return false
		}
		if !all || time.Since(began) > blockTime || retry.Pause(m.ctx, time.Millisecond) != nil {
			return true
		}
	}
}

// awaited is the signals for which a thread waits in sigtimedwait(2): the kernel does not show them as blocked.
func awaited(tid int) uint64 {
	b := make([]byte, 8)
	if in, _ := proc.ReadSyscall(tid); in.Nr == unix.SYS_RT_SIGTIMEDWAIT {
		sys.ReadMemory(tid, in.Args[0], b)
	}
	return binary.NativeEndian.Uint64(b)
}

// kernelsProcess is the process of a pidfd of this kernel, or of a directory of its proc(5).
func kernelsProcess(f *os.File) (pid id.PID, ok bool) {
	var number []byte
	_ = sys.Control(f, func(fd int) error {
		var fs unix.Statfs_t
		if unix.Fstatfs(fd, &fs) == nil && fs.Type == unix.PROC_SUPER_MAGIC {
			b := make([]byte, 16)
			n, _ := sys.ReadFileAt(fd, []byte("stat\x00"), b)
			number, _, _ = bytes.Cut(b[:max(n, 0)], []byte(" "))
		} else {
			info, _ := proc.File(os.Getpid(), "fdinfo/"+strconv.Itoa(fd))
			number = proc.Field(info, "Pid")
		}
		return nil
	})
	n, err := strconv.ParseInt(string(number), 10, 32)
	return id.PID(n), err == nil && n > 0
}
