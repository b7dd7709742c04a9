package persist

import (
	"errors"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

// MaxHeldSignals is the number of signals that a Journal can hold.
const MaxHeldSignals = 1 << 16

// deputyPID is the last PID below those of users. Reusing it keeps a burst of signals from cycling through theirs.
const deputyPID = 1<<15 - 1

// Indexes in header.calls. The calls of each never overlap.
const (
	frameCall = iota
	heldSignalCall
	eofCall
	callCount
)

// lastCall describes a system call that must not be repeated.
type lastCall struct {
	number  atomic.Uint64 // never 0
	receipt sys.Receipt
}

// Once makes a non-blocking system call for who, unless it has already succeeded for the previous daemon.
type Once func(who sys.Identity, call sys.Call) (int, error)

// Unrecorded is the Once for a call that no later daemon repeats.
func Unrecorded(who sys.Identity, call sys.Call) (n int, err error) {
	calls := []sys.Call{call}
	if who.Self {
		err = sys.Make(&calls[0])
	} else {
		err = sys.Deputize(who, calls)
	}
	return resultOf(&calls[0], err)
}

func resultOf(call *sys.Call, err error) (int, error) {
	if err == nil && call.Errno() != 0 {
		err = call.Errno()
	}
	return int(max(call.Ret, 0)), err
}

// once returns the Once for a call, whose number differs from that of the previous one at its index. j may be nil.
func (j *Journal) once(index int, number uint64) Once {
	if j == nil {
		return Unrecorded
	}
	return func(who sys.Identity, call sys.Call) (int, error) {
		last := &j.head.calls[index]
		if ret, _ := last.receipt.Result(); last.number.Load() == number && ret >= 0 {
			return int(ret), nil
		}
		last.receipt.Reset()
		last.number.Store(number)
		if who.Self && sys.Can(unix.CAP_SYS_ADMIN) {
			who.PID = deputyPID
		}
		err := j.lock()
		if err == nil {
			err = last.receipt.Deputize(who, &call)
		}
		if ret, lost := last.receipt.Result(); err != nil && who.Self && ret == sys.NotMade && !lost {
			err = last.receipt.Make(&call)
		}
		return resultOf(&call, err)
	}
}

// lock takes a POSIX lock, which lasts until this process and its deputies have exited.
func (j *Journal) lock() error {
	for {
		err := unix.FcntlFlock(j.files[memory].Fd(), unix.F_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// settleCalls waits for the previous daemon's deputies, and records whether one was killed in its call.
func (j *Journal) settleCalls() error {
	err := j.lock()
	for i := range j.head.calls {
		if _, lost := j.head.calls[i].receipt.Result(); lost {
			j.Update(func(s *State) { s.callLost = true })
		}
	}
	return err
}

// ForFrame returns the Once for the effect of the current control frame. j may be nil.
func (j *Journal) ForFrame() Once {
	s := j.State()
	if s.frameSize == 0 { // a loose frame
		return Unrecorded
	}
	return j.once(frameCall, s.Received-uint64(s.frameSize-protocol.HeadSize-s.typed))
}

// Write is like f.Write for a non-blocking file, but may write only the start of b.
func (once Once) Write(f syscall.Conn, b []byte) (n int, err error) {
	raw, closed := f.SyscallConn()
	if closed == nil {
		closed = raw.Write(func(fd uintptr) bool {
			n, err = once(sys.Identity{Self: true}, sys.WriteCall(int(fd), b))
			return !errors.Is(err, unix.EAGAIN)
		})
	}
	return n, errors.Join(closed, err)
}

// Type writes the data of the current frame to a terminal, unless that is closed. j may be nil.
func (j *Journal) Type(master *os.File, data []byte) {
	for done := j.State().typed; done < len(data); {
		n, err := j.ForFrame().Write(master, data[done:])
		if err != nil {
			return
		}
		done += n
		j.Update(func(s *State) { s.typed = done })
	}
}

// TypeEOF writes the character that ends the input to a terminal, unless that is closed. j may be nil.
func (j *Journal) TypeEOF(master *os.File, char byte) {
	_, _ = j.once(eofCall, 1).Write(master, []byte{char})
}

func (j *Journal) heldSignal(number uint64) *sys.Siginfo {
	return &sys.Overlay[[MaxHeldSignals]sys.Siginfo](j.mem[heldSignalsAt:])[number%MaxHeldSignals]
}

// HoldSignal handles the current frame by keeping its signal for later. j may be nil.
func (j *Journal) HoldSignal(info *sys.Siginfo) {
	j.Update(func(s *State) {
		*j.heldSignal(s.signalsHeld) = *info
		s.signalsHeld++
		s.Handled()
	})
}

// HeldSignals returns those signals, oldest first.
func (j *Journal) HeldSignals() (list []*sys.Siginfo) {
	s := j.State()
	for n := s.signalsReleased; n < s.signalsHeld; n++ {
		list = append(list, new(*j.heldSignal(n)))
	}
	return list
}

// ReleaseSignal calls send for the oldest of them, and removes it if that returns true. j may be nil.
func (j *Journal) ReleaseSignal(send func(Once) bool) bool {
	done := send(j.once(heldSignalCall, j.State().signalsReleased+1))
	if done {
		j.Update(func(s *State) { s.signalsReleased++ })
	}
	return done
}
