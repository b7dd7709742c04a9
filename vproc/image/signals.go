package image

import (
	"bytes"
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

const (
	lastSignal = 64
	actionSize = 32 // bytes of struct sigaction
	maskSize   = 8
)

func (s *Snapshot) takeActions() error {
	// Of SIGCHLD the flags count without a handler, too.
	changed := number(s.status, "SigCgt", 16) | number(s.status, "SigIgn", 16) | 1<<(unix.SIGCHLD-1)
	s.Actions = map[int32][]byte{}
	var b inject.Batch
	for n := int32(1); n <= lastSignal; n++ {
		if changed>>(n-1)&1 != 0 {
			s.Actions[n] = make([]byte, actionSize)
			b.Call("sigaction", unix.SYS_RT_SIGACTION, n, 0, s.Actions[n], maskSize)
		}
	}
	return s.p.Main().Run(&b)
}

// takePending notes the signals that wait, and returns how many they are.
func (s *Snapshot) takePending() (n int, err error) {
	for _, t := range s.Threads {
		if t.Pending, err = sys.PendingSignals(int(t.Tid), false); err != nil {
			return 0, err
		}
		n += len(t.Pending)
	}
	s.Pending, err = sys.PendingSignals(s.p.PID, true)
	return n + len(s.Pending), err
}

// takeTimersAndSignals sees to it that a timer that expires meanwhile is either one.
func (s *Snapshot) takeTimersAndSignals() error {
	const tries = 8
	before, err := s.takePending()
	for try, now := 0, 0; err == nil && try < tries; try, before = try+1, now {
		if err = s.takeTimers(); err != nil {
			break
		}
		if now, err = s.takePending(); now == before {
			break
		}
	}
	return err
}

// setActions sets those of all signals but SIGTRAP, which inject needs until the end.
func (r *Restorer) setActions() error {
	var b inject.Batch
	for n := unix.Signal(1); n <= lastSignal; n++ {
		if n != unix.SIGKILL && n != unix.SIGSTOP && n != unix.SIGTRAP {
			r.setAction(&b, n)
		}
	}
	return r.p.Main().Hurry(&b)
}

func (r *Restorer) setAction(b *inject.Batch, n unix.Signal) {
	action := make([]byte, actionSize)
	copy(action, r.Actions[int32(n)])
	b.Call("sigaction", unix.SYS_RT_SIGACTION, n, action, 0, maskSize)
}

func (r *Restorer) setTrapAction() error {
	var b inject.Batch
	r.setAction(&b, unix.SIGTRAP)
	return r.p.Main().Run(&b)
}

// unqueued returns the signals that an interrupted setPending has not queued.
func (r *Restorer) unqueued(signals [][]byte, tid int32, shared bool) [][]byte {
	if !r.repeats {
		return signals
	}
	queued, _ := sys.PendingSignals(int(tid), shared) // fails only if it was killed
	return subtract(signals, queued)
}

// subtract returns signals without one match for each of known.
func subtract(signals, known [][]byte) [][]byte {
	signals = slices.Clone(signals)
	for _, k := range known {
		if i := slices.IndexFunc(signals, func(info []byte) bool { return bytes.Equal(k, info) }); i >= 0 {
			signals = slices.Delete(signals, i, i+1)
		}
	}
	return signals
}

// setPending has each thread send itself what waited for it: nobody else may say who the sender was.
func (r *Restorer) setPending() error {
	for i, t := range r.Threads {
		var b inject.Batch
		if i == 0 {
			for _, info := range r.unqueued(r.Pending, t.Tid, true) {
				b.Call("queue a signal", unix.SYS_RT_SIGQUEUEINFO, t.Tid, signalOf(info), info)
			}
		}
		for _, info := range r.unqueued(t.Pending, t.Tid, false) {
			b.Call("queue a signal", unix.SYS_RT_TGSIGQUEUEINFO, r.p.PID, t.Tid, signalOf(info), info)
		}
		if err := r.thread(i).Run(&b); err != nil {
			return err
		}
	}
	return nil
}

func signalOf(info []byte) (n int32) {
	_, _ = binary.Decode(info, binary.NativeEndian, &n) // else 0, which is no signal
	return n
}
