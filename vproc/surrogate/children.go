package surrogate

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// NextChild returns a state change of one of the surrogate's children, until Collect is called for it. The PID is 0 if
// there is none.
func (p *Process) NextChild() (pid int, ws unix.WaitStatus, err error) {
	const exited, killed, dumped, continued = 1, 2, 3, 6 // CLD_ codes; the others are stops
	info, _, err := p.waitid(unix.P_ALL, 0, unix.WEXITED|unix.WSTOPPED|unix.WCONTINUED|unix.WNOWAIT)
	switch ws = unix.WaitStatus(info.Value); info.Code { // si_status has the place of si_value
	case exited:
		ws <<= 8
	case killed:
	case dumped:
		ws |= 0x80
	case continued:
		ws = 0xffff
	default:
		ws = ws<<8 | 0x7f
	}
	return int(info.PID), ws, err
}

// Collect removes a result of NextChild, and returns the child's resource usage. If the child's state has changed
// again, NextChild reports that next.
func (p *Process) Collect(pid int, ws unix.WaitStatus) (unix.Rusage, error) {
	options := unix.WEXITED
	if ws.Stopped() {
		options = unix.WSTOPPED
	} else if ws.Continued() {
		options = unix.WCONTINUED
	}
	_, used, err := p.waitid(unix.P_PID, pid, options)
	if errors.Is(err, unix.ECHILD) && options != unix.WEXITED { // it has exited since
		err = nil
	}
	return used, err
}

func (p *Process) waitid(idType, id, options int) (_ sys.Siginfo, used unix.Rusage, err error) {
	const infoSize = 32 // the kernel sets no later field
	info, usage := make([]byte, sys.SiginfoSize), inject.Bytes(used)
	err = p.do(func(t *tracee) error {
		_, err := t.call(unix.SYS_WAITID, idType, id, info[:infoSize], options|unix.WNOHANG|unix.WALL, usage)
		return err
	})
	_, _ = binary.Decode(usage, binary.NativeEndian, &used) // it has that size
	return sys.DecodeSiginfo(info), used, err
}
