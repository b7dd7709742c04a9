package protocol

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/wire"
)

// info is what kindInfo tells of a signal.
type signalInfo struct {
	Signal    uint8
	Code, PID int32
	UID       uint32
	Value     uint64
}

func InfoFrame(s *sys.Siginfo) []byte {
	return Frame(KindInfo, wire.Append(nil, signalInfo{uint8(s.Signal), s.Code, s.PID, s.UID, s.Value})...)
}

func DecodeInfo(b []byte) (*sys.Siginfo, bool) {
	var i signalInfo
	ok := wire.Decode(b, &i) && i.Signal > 0 && i.Signal <= 64
	return &sys.Siginfo{Signal: unix.Signal(i.Signal), Code: i.Code, PID: i.PID, UID: i.UID, Value: i.Value}, ok
}

// ofTimer reports whether a signal is of a timer, which the copy has, too.
func IsTimerSignal(info *sys.Siginfo) bool {
	const siTimer = -2
	return info.Code == siTimer ||
		info.Code == sys.CodeKernel &&
			slices.Contains([]unix.Signal{unix.SIGALRM, unix.SIGVTALRM, unix.SIGPROF}, info.Signal)
}
