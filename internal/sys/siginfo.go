package sys

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SiginfoSize is the size of siginfo_t in bytes.
const SiginfoSize = 128

// CodeKernel is the si_code of a signal from the kernel itself, as that of a
// terminal: SI_KERNEL of sigaction(2).
const CodeKernel = 0x80

// Siginfo is who sent a signal, and with which value; see sigaction(2). PID, UID and
// Value mean something if Code is not above 0.
type Siginfo struct {
	Signal unix.Signal
	Code   int32
	PID    int32
	UID    uint32
	Value  uint64
}

// Append appends a siginfo_t.
func (s *Siginfo) Append(b []byte) []byte {
	at := len(b)
	b = append(b, make([]byte, SiginfoSize)...)
	p := b[at:]
	binary.NativeEndian.PutUint32(p, uint32(s.Signal))
	binary.NativeEndian.PutUint32(p[8:], uint32(s.Code))
	binary.NativeEndian.PutUint32(p[16:], uint32(s.PID))
	binary.NativeEndian.PutUint32(p[20:], s.UID)
	binary.NativeEndian.PutUint64(p[24:], s.Value)
	return b
}

// siginfoHandler is the handler of the signals of NotifyInfo, for the kernel only. siginfo_*.s.
func siginfoHandler() //nolint:unused // in assembly

// faultHandler is the handler of the signals of faults: those that nobody sent (si_code above
// 0) are the runtime's.
func faultHandler() //nolint:unused // in assembly

// siginfoHandlerAt and faultHandlerAt are where the handlers are, for the kernel.
func siginfoHandlerAt() uint64
func faultHandlerAt() uint64

// setFaultHandler tells faultHandler where the runtime's handler is.
func setFaultHandler(handler uintptr)

// setSignalRing tells the handler where the ring is, which thread takes real-time signals,
// and the eventfd by which it tells.
func setSignalRing(ring, thread, event uintptr)

// Signals is the signals that this process gets, with their senders: os/signal tells nothing
// but the number, and loses some.
//
// They come in a ring that the handler writes. Of real-time signals the kernel keeps each, in
// order (signal(7)), so one thread alone takes them, which does nothing else; the others are
// told to block them by signal aloof. One that the Go runtime creates later takes one signal at
// most, which may overtake another.
type Signals struct {
	ring   []byte
	next   uint64 // turn
	event  *os.File
	thread int // that takes real-time signals
	known  int // threads that were told not to
}

// ringSlots is how many signals may be unread, else the oldest are lost. A slot is struct
// signo, code, pid, uid (32 bits each), value, and the number of its turn from 1 on.
const (
	ringSlots = 1 << 16
	ringSlot  = 32
)

// aloof is a real-time signal that nobody uses in a program without the C library.
const aloof = unix.Signal(32)

// NotifyInfo has each of sigs that this process receives from now on told by Next, also those
// that it ignored. Of the signals of faults (SIGSEGV …) that holds for those that somebody
// sent; a fault is one as before. It is for the main program, once.
func NotifyInfo(sigs []unix.Signal) (*Signals, error) {
	ring, err := unix.Mmap(-1, 0, ringSlots*ringSlot, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return nil, fmt.Errorf("memory for signals: %w", err)
	}
	event, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	own, err := unix.FcntlInt(uintptr(event), unix.F_DUPFD_CLOEXEC, 3) // the handler's stays open
	if err != nil {
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	taker := make(chan int)
	go func() {
		runtime.LockOSThread()
		taker <- unix.Gettid()
		select {} // as long as this process lives
	}()
	s := &Signals{ring: ring, event: os.NewFile(uintptr(own), "signals"), thread: <-taker}
	setSignalRing(uintptr(unsafe.Pointer(&ring[0])), uintptr(s.thread), uintptr(event))
	ours, err := action(unix.SIGURG) // the runtime has a handler for this one, with all that a handler needs
	if err != nil {
		return nil, err
	}
	faults := ours
	setFaultHandler(uintptr(ours[0]))
	ours[0], faults[0] = siginfoHandlerAt(), faultHandlerAt()
	if _, err := SetAction(aloof, ours); err != nil {
		return nil, fmt.Errorf("handler of signal %d: %w", aloof, err)
	}
	s.keepAloof()
	for _, sig := range sigs {
		act := ours
		switch sig {
		case unix.SIGSEGV, unix.SIGBUS, unix.SIGFPE, unix.SIGILL, unix.SIGTRAP, unix.SIGSYS:
			act = faults
		}
		if _, err := SetAction(sig, act); err != nil {
			return nil, fmt.Errorf("handler of signal %d: %w", sig, err)
		}
	}
	return s, nil
}

// keepAloof tells threads that are new to leave real-time signals to the one that takes them.
// Who cannot be told may mix up their order, no more. A debugger would stop at each of these
// signals: a traced process does without.
func (s *Signals) keepAloof() {
	n, _ := runtime.ThreadCreateProfile(nil)
	if n == s.known {
		return
	}
	// of the kernel itself, in the process space; the role mount answers for the rest of /proc
	self := "/proc/.local/self/"
	threads, err := os.ReadDir(self + "task")
	if err != nil {
		self = "/proc/self/"
		threads, err = os.ReadDir(self + "task")
	}
	if err != nil {
		return
	}
	if status, err := os.ReadFile(self + "status"); err != nil ||
		!bytes.Contains(status, []byte("\nTracerPid:\t0\n")) {
		return
	}
	for _, t := range threads {
		if tid, err := strconv.Atoi(t.Name()); err == nil && tid != s.thread {
			_ = unix.Tgkill(unix.Getpid(), tid, aloof)
		}
	}
	s.known = n
}

// Next waits for the next signal. It is for one goroutine at a time; Close ends it.
func (s *Signals) Next() (Siginfo, error) {
	for {
		if info, ok := s.take(); ok {
			return info, nil
		}
		var count [8]byte
		if _, err := s.event.Read(count[:]); err != nil {
			return Siginfo{}, err
		}
		s.keepAloof()
	}
}

// take is the next signal, if there is one.
func (s *Signals) take() (info Siginfo, ok bool) {
	for {
		slot := s.ring[s.next%ringSlots*ringSlot:][:ringSlot]
		turn := uint64(LoadKept(slot[24:]))
		switch {
		case turn <= s.next:
			return info, false
		case turn > s.next+1: // it was overwritten
			s.next = turn - ringSlots
			continue
		}
		info = Siginfo{
			Signal: unix.Signal(binary.NativeEndian.Uint32(slot)), Code: int32(binary.NativeEndian.Uint32(slot[4:])),
			PID: int32(binary.NativeEndian.Uint32(slot[8:])), UID: binary.NativeEndian.Uint32(slot[12:]),
			Value: binary.NativeEndian.Uint64(slot[16:]),
		}
		if uint64(LoadKept(slot[24:])) == turn {
			s.next++
			return info, true
		}
	}
}

// Close ends Next. The signals go on being caught: this process ends soon.
func (s *Signals) Close() error { return s.event.Close() }

// sigIgnore is SIG_IGN.
const sigIgnore = 1

// action is what sig does now.
func action(sig unix.Signal) (act Action, err error) {
	_, _, e := unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), 0, uintptr(unsafe.Pointer(&act)), 8, 0, 0)
	if e != 0 {
		return act, e
	}
	return act, nil
}

// SendInfo sends a signal with this siginfo_t to a process (pidfd_send_signal(2)).
// The kernel takes those only whose Code is below 0 and not SI_TKILL.
func SendInfo(pidfd int, s *Siginfo) error {
	info := s.Append(nil)
	_, _, e := unix.Syscall6(unix.SYS_PIDFD_SEND_SIGNAL, uintptr(pidfd), uintptr(s.Signal),
		uintptr(unsafe.Pointer(&info[0])), 0, 0, 0)
	if e != 0 {
		return e
	}
	return nil
}

// DecodeSiginfo reads a siginfo_t, of SiginfoSize bytes.
func DecodeSiginfo(b []byte) Siginfo {
	word := func(at int) uint32 { return binary.NativeEndian.Uint32(b[at:]) }
	return Siginfo{Signal: unix.Signal(word(0)), Code: int32(word(8)), PID: int32(word(16)), UID: word(20),
		Value: binary.NativeEndian.Uint64(b[24:])}
}
