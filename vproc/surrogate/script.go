package surrogate

import (
	"bytes"
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// A script is a list of system calls that a surrogate makes without stopping, and then sleeps. The tracer may die at
// any moment. Each stop that is saved is two context switches.

const (
	// runnerAt is an unused address in the page of the surrogate's program.
	runnerAt = sys.IdleCall&^0xfff + 0xf00
	// scriptRoom is the memory below the stack pointer for a script's data, and again for its steps.
	scriptRoom = 256
	// stopCheck is how often, in milliseconds, the tracer looks whether a script was stopped by a signal.
	stopCheck = 10
)

// runner returns the code that runs the steps at R8.
func runner() []byte {
	code := []byte{
		0x49, 0x8b, 0x00, // MOVQ (R8), AX
		0x48, 0x85, 0xc0, // TESTQ AX, AX
		0x78, 0x17, // JS sleep
		0x49, 0x8b, 0x78, 0x08, // MOVQ 8(R8), DI
		0x49, 0x8b, 0x70, 0x10, // MOVQ 16(R8), SI
		0x49, 0x8b, 0x50, 0x18, // MOVQ 24(R8), DX
		0x0f, 0x05, // SYSCALL
		0x49, 0x89, 0x00, // MOVQ AX, (R8)
		0x49, 0x83, 0xc0, 0x20, // ADDQ $32, R8
		0xeb, 0xe1, // JMP runnerAt
		0xe9, // sleep: JMP to the instruction after IdleCall
	}
	return binary.LittleEndian.AppendUint32(code, uint32(sys.IdleCall+2-runnerAt-len(code)-4))
}

// step is the number and the arguments of a system call. The result replaces the number.
type step [4]int64

func (s step) err() error {
	if s[0] < 0 {
		return unix.Errno(-s[0])
	}
	return nil
}

type script struct {
	at    uint64 // the address of data, after which the steps follow at scriptRoom
	data  []byte
	steps []step
}

func (t *tracee) newScript() *script { return &script{at: (t.registers.SP - 2*scriptRoom) &^ 7} }

// place adds data to the script, and returns its address.
func (s *script) place(b []byte) int64 {
	at := len(s.data)
	s.data = append(append(s.data, b...), make([]byte, -len(b)&7)...)
	return int64(s.at) + int64(at)
}

// startScript lets the stopped surrogate run a script. After an error it is still stopped.
func (t *tracee) startScript(s *script) error {
	steps := append(inject.Bytes(s.steps), inject.Bytes(int64(-1))...)
	if max(len(s.data), len(steps)) > scriptRoom {
		return unix.E2BIG
	}
	code := runner()
	if has := make([]byte, len(code)); sys.ReadMemory(t.PID, runnerAt, has) != len(has) || !bytes.Equal(has, code) {
		if _, err := unix.PtracePokeData(t.PID, runnerAt, code); err != nil {
			return err
		}
	}
	memory := make([]byte, scriptRoom, 2*scriptRoom)
	copy(memory, s.data)
	if err := sys.WriteMemory(t.PID, s.at, append(memory, steps...)); err != nil {
		return err
	}
	if err := t.thread().SetRegisters(t.registers.Calling(runnerAt, 0, [6]uint64{4: s.at + scriptRoom})); err != nil {
		return err
	}
	return unix.PtraceCont(t.PID, 0)
}

// awaitScript waits until the last step has written a message to a socket, and then reads the results of the others.
// The surrogate is not stopped afterwards.
func (t *tracee) awaitScript(s *script, socket int) error {
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(socket), Events: unix.POLLIN}}, stopCheck)
		if n > 0 {
			break
		} else if err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
		var info unix.Siginfo // stays empty on failure
		_ = unix.Waitid(unix.P_PID, t.PID, &info, unix.WEXITED|unix.WNOWAIT|unix.WNOHANG|unix.WALL, nil)
		if info.Signo == 0 {
			continue
		}
		if _, err := t.await(); err != nil {
			return err
		}
		_ = unix.PtraceCont(t.PID, 0) // else it was killed, and the next wait tells
	}
	if n, _ := sys.Read(socket, make([]byte, 1)); n != 1 {
		return ErrEnded
	}
	results := make([]byte, binary.Size(s.steps))
	if sys.ReadMemory(t.PID, s.at+scriptRoom, results) != len(results) {
		return ErrEnded
	}
	_, err := binary.Decode(results, binary.NativeEndian, s.steps)
	return err
}
