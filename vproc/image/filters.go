package image

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/inject"
)

const (
	instructionSize = 8  // bytes of struct sock_filter
	sysPause        = 34 // of x86-64
)

// masterOfFilters reports whether the kernel lets this process read the seccomp filters of those that it traces, and
// keep them from judging its calls: seccomp_get_filter in kernel/seccomp.c.
func masterOfFilters() bool {
	const firstUserNS = 0xeffffffd // PROC_USER_INIT_INO
	own, err := proc.PrivilegesOf(os.Getpid())
	return err == nil && own.Filters == 0 && own.Effective>>unix.CAP_SYS_ADMIN&1 != 0 &&
		(own.UserNS == firstUserNS || own.UserNS == 0)
}

// filtersOf is those of a traced thread, the eldest first. With gate, that of the gate is left out.
func filtersOf(tid int, gate bool) (all [][]byte, err error) {
	for i := 0; ; i++ {
		n, err := sys.Ptrace(unix.PTRACE_SECCOMP_GET_FILTER, tid, i, nil)
		if errors.Is(err, unix.ENOENT) || i == 0 && errors.Is(err, unix.EINVAL) {
			return all, nil
		}
		filter := make([]byte, n*instructionSize)
		if err == nil {
			_, err = sys.Ptrace(unix.PTRACE_SECCOMP_GET_FILTER, tid, i, filter)
		}
		if err != nil {
			return nil, fmt.Errorf("seccomp filter %d of thread %d: %w", i, tid, err)
		}
		if !gate || i > 0 || !notifies(filter) {
			all = append(all, filter)
		}
	}
}

// notifies reports whether a filter may ask a listener.
func notifies(filter []byte) bool {
	for in := range slices.Chunk(filter, instructionSize) {
		code, k := binary.NativeEndian.Uint16(in), binary.NativeEndian.Uint32(in[4:])
		if code == unix.BPF_RET|unix.BPF_A ||
			code == unix.BPF_RET|unix.BPF_K && k&unix.SECCOMP_RET_ACTION_FULL == unix.SECCOMP_RET_USER_NOTIF {
			return true
		}
	}
	return false
}

// takeFilters notes those of each thread. If it cannot read them, there are none: see confined.
func (s *Snapshot) takeFilters() (err error) {
	if !s.host.masterOfFilters {
		return nil
	}
	for _, t := range s.Threads {
		if t.Filters, err = filtersOf(int(t.Tid), s.keeper != nil || s.InJob()); err != nil {
			return err
		}
		if slices.ContainsFunc(t.Filters, notifies) {
			return errors.New("it has a seccomp filter that may notify a listener, which cannot be saved or migrated")
		}
	}
	for _, filter := range s.Threads[0].Filters {
		if s.keeper != nil && kills(filter, sysPause) {
			return errors.New("its seccomp filter kills the process on pause(2), which its surrogate must call")
		}
	}
	return nil
}

// kills reports whether a filter ends a process for a call with arguments of 0.
func kills(filter []byte, call uint32) bool {
	program := make([]bpf.RawInstruction, len(filter)/instructionSize)
	_, _ = binary.Decode(filter, binary.NativeEndian, program) // it has that size
	instructions, _ := bpf.Disassemble(program)
	vm, err := bpf.NewVM(instructions)
	if err != nil {
		return true
	}
	// That machine is for packets, and so loads big-endian words of struct seccomp_data.
	action, err := vm.Run(wire.Append(nil, [16]uint32{call, unix.AUDIT_ARCH_X86_64}))
	return err != nil || int32(action) < unix.SECCOMP_RET_ERRNO
}

// filtered reports whether it has seccomp filters.
func (p *Process) filtered() bool {
	return slices.ContainsFunc(p.Threads, func(t *Thread) bool { return len(t.Filters) > 0 })
}

// commonFilters is those that all threads have.
func (p *Process) commonFilters() [][]byte {
	common := p.Threads[0].Filters
	for _, t := range p.Threads {
		common = common[:alike(common, t.Filters)]
	}
	return common
}

// alike is how many filters two lists begin with.
func alike(a, b [][]byte) (n int) {
	for n < min(len(a), len(b)) && bytes.Equal(a[n], b[n]) {
		n++
	}
	return n
}

// checkFilters fails unless the process can have just its own. At home it has still those with which it left.
func (r *Restorer) checkFilters() error {
	if !r.filtered() {
		return nil
	}
	if !r.host.masterOfFilters {
		return errors.New("it has a seccomp filter, which only an unfiltered root process can restore")
	}
	const ofGate = 1
	if had, err := proc.PrivilegesOf(r.PID()); err == nil && r.move != nil &&
		had.Filters-ofGate > len(r.commonFilters()) {
		return errors.New("its surrogate has a seccomp filter that not all of its threads have")
	}
	return nil
}

// setFilters installs the missing filters. It needs sealCaps: a process may have given up the right to install one.
// They judge nothing as long as it is traced.
func (r *Restorer) setFilters() error {
	if !r.filtered() {
		return nil
	}
	install := func(t *Thread, to *inject.Thread, flags int, filters [][]byte) error {
		has, err := filtersOf(to.TID, r.move != nil)
		if err != nil {
			return err
		}
		for _, filter := range filters[present(has, filters):] {
			var b inject.Batch
			denyAccess(&b)
			r.credentialsOf(t).raise(&b)
			c := b.Call("install a seccomp filter", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags,
				b.Words(len(filter)/instructionSize, filter))
			if err := to.Run(&b); err != nil {
				return err
			}
			if c.Value != 0 {
				return fmt.Errorf("cannot install a seccomp filter in thread %d", c.Value)
			}
		}
		return nil
	}
	if err := install(r.Threads[0], r.p.Main(), unix.SECCOMP_FILTER_FLAG_TSYNC, r.commonFilters()); err != nil {
		return err
	}
	return r.eachThread(func(t *Thread, to *inject.Thread) error { return install(t, to, 0, t.Filters) })
}

// present returns how many of the wanted filters a thread has. It may have inherited other filters before them.
func present(has, want [][]byte) (n int) {
	for i := range has {
		n = max(n, alike(has[i:], want))
	}
	return n
}
