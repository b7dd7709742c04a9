package persist

import "ssi/internal/sys"

// MaxSignals is the number of signals that a Caller can hold.
const MaxSignals = 128

// signalRing has the signals that the surrogate has received, indexed by their sequence numbers.
type signalRing [MaxSignals]sys.Siginfo

func (c *Caller) signalRing() *signalRing { return sys.Overlay[signalRing](c.mem[signalsAt:frameAt]) }

// AddSignal keeps a signal until its KindInfo frame is sent or SignalHandled is called with the returned number.
// Signals must be handled in order. c may be nil.
func (c *Caller) AddSignal(info sys.Siginfo) (number uint64) {
	if c != nil {
		c.update(func(s *callerState) {
			number = s.signalsAdded
			c.signalRing()[number%MaxSignals], s.signalsAdded = info, number+1
		})
	}
	return number
}

// SignalHandled removes a signal, unless sending it has. c may be nil.
func (c *Caller) SignalHandled(number uint64) {
	if c != nil {
		c.update(func(s *callerState) { s.signalsHandled = number + 1 })
	}
}

// Signals returns the signals that the previous daemon has not handled, and the number of the first. c may be nil.
func (c *Caller) Signals() (signals []sys.Siginfo, first uint64) {
	if c == nil {
		return nil, 0
	}
	s := c.state()
	for n := s.signalsHandled; n < s.signalsAdded; n++ {
		signals = append(signals, c.signalRing()[n%MaxSignals])
	}
	return signals, s.signalsHandled
}
