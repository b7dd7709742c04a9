package protocol

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/wire"
)

// signalInfo is the payload of KindInfo.
type signalInfo struct {
	Signal    uint8
	Code, PID int32
	UID       uint32
	Value     uint64
}

// InfoFrame encodes a signal as a KindInfo frame.
func InfoFrame(s *sys.Siginfo) []byte {
	return Frame(KindInfo, wire.Append(nil, signalInfo{uint8(s.Signal), s.Code, s.PID, s.UID, s.Value})...)
}

// DecodeInfo decodes the payload of a KindInfo frame and reports whether it is valid.
func DecodeInfo(b []byte) (*sys.Siginfo, bool) {
	var i signalInfo
	ok := wire.Decode(b, &i) && i.Signal > 0 && i.Signal <= 64
	return &sys.Siginfo{Signal: unix.Signal(i.Signal), Code: i.Code, PID: i.PID, UID: i.UID, Value: i.Value}, ok
}

// IsTimerSignal reports whether a timer raised the signal. Timers migrate with a process, so their signals are not
// forwarded.
func IsTimerSignal(info *sys.Siginfo) bool {
	const siTimer = -2
	return info.Code == siTimer ||
		info.Code == sys.CodeKernel &&
			slices.Contains([]unix.Signal{unix.SIGALRM, unix.SIGVTALRM, unix.SIGPROF}, info.Signal)
}
