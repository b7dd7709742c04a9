package persist

import (
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

// MaxSignals is the number of signals that a Caller can hold.
const MaxSignals = 1 << 16

// signalRing has the signals that the surrogate has received, indexed by their sequence numbers.
type signalRing [MaxSignals]sys.Siginfo

func (c *Caller) signalRing() *signalRing { return sys.Overlay[signalRing](c.mem[signalsAt:frameAt]) }

// signalReceipt shows whether the previous daemon took a signal from the kernel before it could count it.
type signalReceipt struct {
	added atomic.Uint64 // the value of signalsAdded that includes the signal
	taken unix.Siginfo
}

// AddSignal keeps a signal until its frame is sent or SignalHandled is called, and reports whether there is
// room. Signals are numbered consecutively, and must be handled in order. For take, see surrogate.Hooks.
func (c *Caller) AddSignal(info sys.Siginfo, take func(*unix.Siginfo)) (added bool) {
	c.update(func(s *callerState) {
		if added = s.signalsAdded-s.signalsHandled < MaxSignals; added {
			c.signalRing()[s.signalsAdded%MaxSignals], c.head.signal.taken.Signo = info, 0
			s.signalsAdded++
			c.head.signal.added.Store(s.signalsAdded)
			take(&c.head.signal.taken)
		}
	})
	return added
}

// settleSignal completes a call of AddSignal by the previous daemon.
func (c *Caller) settleSignal() {
	if c.head.signal.taken.Signo != 0 {
		c.update(func(s *callerState) { s.signalsAdded = c.head.signal.added.Load() })
	}
}

// forwardsSignal reports whether a frame has the effect of the oldest signal.
func (c *Caller) forwardsSignal(s *callerState, frame []byte) bool {
	k := protocol.Kind(frame[0])
	return k == protocol.KindInfo || k == protocol.KindContinue && frame[protocol.HeadSize]&proc.NoSignal == 0 &&
		c.signalRing()[s.signalsHandled%MaxSignals].Signal == unix.SIGCONT
}

// SignalHandled removes a signal, unless sending it has. c may be nil.
func (c *Caller) SignalHandled(number uint64) {
	if c != nil {
		c.update(func(s *callerState) { s.signalsHandled = number + 1 })
	}
}

// Signals returns the signals that the previous daemon has not handled, and the number of the first.
func (c *Caller) Signals() (signals []sys.Siginfo, first uint64) {
	s := c.state()
	for n := s.signalsHandled; n < s.signalsAdded; n++ {
		signals = append(signals, c.signalRing()[n%MaxSignals])
	}
	return signals, s.signalsHandled
}
