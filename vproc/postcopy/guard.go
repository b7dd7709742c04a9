package postcopy

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"os"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"ssi/internal/gate"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// idleFile exists only while no process of this node lacks pages. It saves reading proc_pid_smaps(5), which is too
// slow for a call that a C library may make for each new thread.
const idleFile = keeper.RunDir + "/postcopy.idle"

// busyFile is the opposite of idleFile. Neither exists under the daemon of an earlier release.
const busyFile = keeper.RunDir + "/postcopy.busy"

// publishIdle updates idleFile and busyFile. s.mu is held.
func (s *Service) publishIdle() {
	from, to := idleFile, busyFile
	if len(s.pulls) == 0 {
		from, to = to, from
	}
	if os.Rename(from, to) == nil {
		return
	}
	if err := errors.Join(os.RemoveAll(from), os.WriteFile(to, nil, 0o600)); err != nil && to == busyFile {
		s.c.Log.Error("madvise may not wait for post-copy", "op", "migrate", "err", err)
	}
}

// InstallGuard handles MADV_GUARD_INSTALL, of which userfaultfd(2) has no event: a page that arrived later would bring
// back discarded data.
func InstallGuard(ctx context.Context, c *gate.Call) { holdCall(ctx, c) }

// WipeOnFork handles MADV_WIPEONFORK, of which userfaultfd(2) has no event: a child would be given the pages that its
// parent still lacks.
func WipeOnFork(ctx context.Context, c *gate.Call) { holdCall(ctx, c) }

// SetUpRing handles io_uring_setup(2), because a ring can give that advice without a system call. A process that has a
// ring migrates without post-copy.
func SetUpRing(ctx context.Context, c *gate.Call) { holdCall(ctx, c) }

// holdCall waits for the missing pages that a call can affect. The call fails with EAGAIN after Patience.
func holdCall(ctx context.Context, c *gate.Call) {
	start, end := c.Args[0], c.Args[0]+c.Args[1]
	if c.Nr != unix.SYS_MADVISE { // process_madvise(2) accepts such advice only for the caller's own memory
		start, end = 0, math.MaxUint64
	}
	limited, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	for range retry.Until(limited, 2*time.Millisecond, 200*time.Millisecond) {
		if unix.Access(idleFile, unix.F_OK) == nil {
			return
		}
		if c.Aside(); !isServed(c.TID, start, end) || unix.Access(busyFile, unix.F_OK) != nil && servesItself(c.TID) {
			return
		}
	}
	if ctx.Err() == nil {
		c.Fail(unix.EAGAIN)
	}
}

// Guarded reports whether a seccomp filter of a thread intercepts the calls that must wait for missing pages. The
// filters of earlier releases do not. The calling thread must have stopped it with ptrace(2).
func Guarded(tid int) bool {
	const instructionSize = 8
	code := make([]byte, unix.BPF_MAXINSNS*instructionSize)
	for i := 0; ; i++ {
		n, err := sys.Ptrace(unix.PTRACE_SECCOMP_GET_FILTER, tid, i, code)
		if err != nil {
			return false
		}
		program := make([]bpf.RawInstruction, n)
		for i := range program { // binary.Decode would use reflection
			b := code[i*instructionSize:]
			program[i] = bpf.RawInstruction{Op: binary.NativeEndian.Uint16(b), Jt: b[2], Jf: b[3],
				K: binary.NativeEndian.Uint32(b[4:])}
		}
		instructions, _ := bpf.Disassemble(program) // Run rejects unknown instructions
		vm, err := bpf.NewVM(instructions)
		if err != nil {
			continue
		}
		// This call was the last to be added. The machine loads big-endian words of struct seccomp_data.
		action, err := vm.Run(wire.Append(nil, [16]uint32{unix.SYS_IO_URING_SETUP, unix.AUDIT_ARCH_X86_64}))
		if err == nil && action == unix.SECCOMP_RET_USER_NOTIF {
			return true
		}
	}
}
