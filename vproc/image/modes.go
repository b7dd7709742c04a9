package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// mode is a setting that few programs change. An image has only those that differ from their usual values.
type mode struct {
	name     string // the key in Thread.Modes
	ofThread bool   // otherwise it is of the process, and recorded for the main thread
	nr       int    // the system call
	get      [2]int // its arguments
	usual    []int64
	// set returns the arguments that restore a result of get.
	set func(v int64) []any
}

const (
	archGetCPUID, archSetCPUID = 0x1011, 0x1012 // ARCH_GET_CPUID, ARCH_SET_CPUID
	sysModifyLDT               = 154            // of x86-64

	storeBypass, indirectBranch = "speculative store bypass", "indirect branch speculation"
)

func modes() []mode {
	speculation := func(name string, which int) mode {
		// Without PR_SPEC_PRCTL, the value is the machine's.
		return mode{name, true, unix.SYS_PRCTL, [2]int{unix.PR_GET_SPECULATION_CTRL, which},
			[]int64{unix.PR_SPEC_NOT_AFFECTED, unix.PR_SPEC_ENABLE, unix.PR_SPEC_DISABLE,
				unix.PR_SPEC_PRCTL | unix.PR_SPEC_ENABLE},
			func(v int64) []any { return []any{unix.PR_SET_SPECULATION_CTRL, which, v &^ unix.PR_SPEC_PRCTL} }}
	}
	simple := func(option int) func(int64) []any { return func(v int64) []any { return []any{option, v} } }
	return []mode{
		speculation(storeBypass, unix.PR_SPEC_STORE_BYPASS),
		speculation(indirectBranch, unix.PR_SPEC_INDIRECT_BRANCH),
		{"machine check policy", true, unix.SYS_PRCTL, [2]int{unix.PR_MCE_KILL_GET}, []int64{unix.PR_MCE_KILL_DEFAULT},
			func(v int64) []any { return []any{unix.PR_MCE_KILL, unix.PR_MCE_KILL_SET, v} }},
		{"I/O flusher", true, unix.SYS_PRCTL, [2]int{unix.PR_GET_IO_FLUSHER}, []int64{0},
			simple(unix.PR_SET_IO_FLUSHER)},
		{"CPUID faulting", true, sysArchPrctl, [2]int{archGetCPUID}, []int64{1}, simple(archSetCPUID)},
		{"page merging", false, unix.SYS_PRCTL, [2]int{unix.PR_GET_MEMORY_MERGE}, []int64{0},
			simple(unix.PR_SET_MEMORY_MERGE)},
	}
}

func (t *Thread) askModes(b *inject.Batch, main bool) answer {
	all := slices.DeleteFunc(modes(), func(m mode) bool { return !m.ofThread && !main })
	calls := make([]*inject.Call, len(all))
	for i, m := range all {
		calls[i] = b.Try(m.nr, m.get[0], m.get[1])
	}
	return func() error {
		for i, m := range all {
			if c := calls[i]; c.Err() == nil && !slices.Contains(m.usual, c.Value) {
				if t.Modes == nil {
					t.Modes = map[string]int64{}
				}
				t.Modes[m.name] = c.Value
			}
		}
		return nil
	}
}

// checkModes fails if a thread would lose its protection against speculation, or has an unknown mode.
func (r *Restorer) checkModes() error {
	for _, t := range r.Threads {
		for name := range t.Modes {
			all := modes()
			i := slices.IndexFunc(all, func(m mode) bool { return m.name == name })
			if i < 0 {
				return fmt.Errorf("this version of ssi cannot restore the %s of thread %d; upgrade ssi", name, t.Tid)
			}
			if m := all[i]; m.ofSpeculation() {
				if v, _ := unix.PrctlRetInt(m.get[0], uintptr(m.get[1]), 0, 0, 0); v == unix.PR_SPEC_ENABLE {
					return fmt.Errorf("thread %d has disabled %s, which this machine always allows", t.Tid, name)
				}
			}
		}
	}
	return nil
}

func (m mode) ofSpeculation() bool { return m.name == storeBypass || m.name == indirectBranch }

// setModes needs the rights of root.
func (t *Thread) setModes(b *inject.Batch) {
	if len(t.Modes) == 0 {
		return
	}
	for _, m := range modes() {
		if v, has := t.Modes[m.name]; has && m.ofSpeculation() { // the machine may be protected anyway; see checkModes
			b.Try(m.nr, m.set(v)...)
		} else if has {
			b.Call("set its "+m.name, m.nr, m.set(v)...)
		}
	}
}

// askUnsupported fails if a thread has state that cannot be restored.
func (t *Thread) askUnsupported(b *inject.Batch) answer {
	counter, cookie := make([]byte, 4), make([]byte, 8)
	b.Try(unix.SYS_PRCTL, unix.PR_GET_TSC, counter)
	b.Try(unix.SYS_PRCTL, unix.PR_SCHED_CORE, unix.PR_SCHED_CORE_GET, 0, unix.PR_SCHED_CORE_SCOPE_THREAD, cookie)
	flush := b.Try(unix.SYS_PRCTL, unix.PR_GET_SPECULATION_CTRL, unix.PR_SPEC_L1D_FLUSH)
	return func() error {
		switch {
		case counter[0] == unix.PR_TSC_SIGSEGV: // its surrogate would inherit that
			return t.unsupported("may not read the time stamp counter (PR_SET_TSC)")
		case binary.NativeEndian.Uint64(cookie) != 0:
			return t.unsupported("uses core scheduling (PR_SCHED_CORE)")
		case flush.Value == unix.PR_SPEC_PRCTL|unix.PR_SPEC_ENABLE:
			return t.unsupported("has its L1 cache flushed (PR_SPEC_L1D_FLUSH)")
		}
		return nil
	}
}

func (t *Thread) unsupported(what string) error {
	return fmt.Errorf("thread %d %s, which cannot be saved or migrated", t.Tid, what)
}

// checkDispatch must precede any injected call, which the thread's dispatcher might catch.
func (t *Thread) checkDispatch() error {
	const getConfig = 0x4211 // PTRACE_GET_SYSCALL_USER_DISPATCH_CONFIG
	var config [32]byte      // it starts with the mode
	if _, err := sys.Ptrace(getConfig, int(t.Tid), len(config), config[:]); err == nil && config[0] != 0 {
		return t.unsupported("intercepts its system calls (PR_SET_SYSCALL_USER_DISPATCH)")
	}
	return nil
}

// askAddressing fails if the process has changed the meaning of its addresses.
func (s *Snapshot) askAddressing(b *inject.Batch) answer {
	size := b.Try(sysModifyLDT, 0, make([]byte, 8), 8)
	return func() error {
		if size.Value > 0 {
			return errors.New("it has a local descriptor table (modify_ldt), which cannot be saved or migrated")
		}
		if mask := string(proc.Field(s.status, "untag_mask")); mask != "" && mask != "0xffffffffffffffff" {
			return errors.New("it uses linear address masking, which cannot be saved or migrated")
		}
		return s.checkPorts()
	}
}

// checkPorts fails if the process can address the I/O ports of this machine.
func (s *Snapshot) checkPorts() error {
	if s.survey.inspector == nil {
		return nil
	}
	uses, err := s.survey.inspector.UsesPorts(s.p.PID)
	if uses {
		return errors.New("it has access to I/O ports (ioperm or iopl), which cannot be saved or migrated")
	}
	return err
}

// askFutureLocks asks for the flags of mlockall(2) that apply to new mappings, such as the scratch memory.
func (s *Snapshot) askFutureLocks(b *inject.Batch) answer {
	probe := b.Try(unix.SYS_MSYNC, inject.ScratchPage{}, 1, unix.MS_INVALIDATE)
	return func() error {
		if !errors.Is(probe.Err(), unix.EBUSY) {
			return nil
		}
		s.FutureLocks = unix.MCL_FUTURE
		now, err := areasOf(s.p.Task(), "smaps")
		if slices.ContainsFunc(now, func(a area) bool { return s.p.Scratch()-a.Start < a.size() && a.has("lf") }) {
			s.FutureLocks |= unix.MCL_ONFAULT
		}
		return err
	}
}
