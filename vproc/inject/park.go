package inject

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// A parked process does not run its program if the tracer dies. Its threads wait in parkCode, which is part of every
// trampoline, with all signals blocked. Unlike SIGSTOP, this is invisible to the parent and SIGCONT does not end it.
const (
	parkCode   = "\xb8\x22\x00\x00\x00\x0f\x05\xeb\xfe" // MOVL $SYS_pause, AX; SYSCALL; spin: JMP spin
	parkOffset = trampolineSize - 8 - uint64(len(parkCode))
	spinOffset = trampolineSize - 8 - 2
)

// State is what the next tracer needs to resume a parked process.
type State struct {
	Covered []byte // the end of the vDSO
	Threads []ThreadState
}

// ThreadState is the part of a State for one thread.
type ThreadState struct {
	TID       int
	Registers Registers
	Mask      uint64
}

// State returns the state with which the process would continue.
func (p *Process) State() *State {
	s := &State{Covered: p.covered}
	for _, t := range p.Threads {
		s.Threads = append(s.Threads, ThreadState{t.TID, t.Registers, t.Mask})
	}
	return s
}

// Park parks the process until Unpark, Release or Exec. Store its State first. filtered reports whether a seccomp
// filter may forbid pause(2); the threads then spin while they have no tracer.
func (p *Process) Park(filtered bool) error {
	if p.parkAt = parkOffset; filtered {
		p.parkAt = spinOffset
	}
	p.held = false
	return p.hold()
}

// hold puts all threads into a parkedTrampoline, unless they are there. They stay in it between calls.
func (p *Process) hold() error {
	if p.held {
		return nil
	}
	if err := p.gather(); err != nil {
		return err
	}
	if _, err := p.Memory.WriteAt(parkedTrampoline(p.code, max(p.parkAt, parkOffset)), int64(p.code)); err != nil {
		return fmt.Errorf("write to the vDSO: %w", err)
	}
	for _, t := range p.Threads {
		if err := t.divert(); err != nil {
			return err
		}
		t.astray = true
	}
	p.held = true
	return nil
}

// gather moves the threads that are in the trampoline to parkCode, so that the rest of it can be replaced.
func (p *Process) gather() error {
	for _, t := range p.Threads {
		if !t.astray {
			continue
		}
		if err := t.tracee().SetRegisters(t.Registers.Calling(p.code+p.parkAt, 0, [6]uint64{})); err != nil {
			return err
		}
		t.astray = false
	}
	return nil
}

// moveCode makes the trampoline's place one where no thread is.
func (p *Process) moveCode(to uint64, covered []byte) {
	p.code, p.covered, p.held = to, covered, false
	for _, t := range p.Threads {
		t.astray = false
	}
}

// Unpark lets the program continue if the tracer dies. The State is then no longer needed.
func (p *Process) Unpark() error {
	if p.parkAt == 0 {
		return nil
	}
	if p.occupied { // it has no program yet
		p.Bind()
		p.parkAt = 0
		return nil
	}
	err := p.gather()
	p.parkAt, p.held = 0, false
	for _, t := range p.Threads { // through the trampoline, so that the registers and the mask change together
		if err == nil {
			err = t.diverted(func() error { return nil })
		}
	}
	return err
}

func (t *Thread) inTrampoline() bool { return t.Registers.IP-t.p.code < trampolineSize }

// Abandoned reports whether an earlier tracer has left a thread outside of the program, so that its Registers are
// meaningless.
func (p *Process) Abandoned() bool { return slices.ContainsFunc(p.Threads, (*Thread).inTrampoline) }

// Spins reports whether an earlier tracer has parked the main thread, and it will make no more calls.
func (p *Process) Spins() bool { return p.Main().Registers.IP == p.code+spinOffset }

// Leave detaches from the process without changing it. If it is parked, it stays so.
func (p *Process) Leave() {
	for _, t := range p.Threads {
		_ = unix.PtraceDetach(t.TID) // fails only if the process was killed
	}
	_, _ = p.Memory.Close(), unix.Close(p.pidfd)
}

// Recover takes over a process that an earlier tracer has parked. It reports whether all threads were still parked.
// If not, the program has run, and only Unpark and Release may follow.
func (p *Process) Recover(s *State) (parked bool) {
	p.covered, p.parkAt, p.limitsSet = s.Covered, spinOffset, true
	found := 0
	for _, saved := range s.Threads {
		if t := p.Thread(saved.TID); t != nil && t.inTrampoline() {
			t.Registers, t.Mask = saved.Registers, saved.Mask
			found++
		}
	}
	return found == len(s.Threads)
}

// Vacate removes the workshop from an occupied process that is ready to run, and parks the process. vdso is the end of
// its vDSO. Unless it was parked before Occupy, it still dies with its tracer until Unbind.
func (p *Process) Vacate(vdso uint64, filtered bool) error {
	workshop := p.code
	if err := p.placeTrampoline(vdso); err != nil {
		return err
	}
	p.occupied, p.limitsSet, p.scratch, p.room = false, true, workshop, WorkshopSize
	if err := p.Park(filtered); err != nil {
		return err
	}
	return p.dropScratch()
}
