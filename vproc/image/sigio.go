package image

import (
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// A file with O_ASYNC goes along if it is a socket of a pair that sends SIGIO to the process that describes it, as
// the master of nginx has them. Any other is not the same file afterwards, or names another process or a descriptor.

// checkSIGIO is for a file that has been described.
func (s *Snapshot) checkSIGIO(f *openFile) error {
	if f.Flags&unix.O_ASYNC == 0 || f.Kind == kindCommon {
		return nil
	}
	refusal := errors.New("it uses signal-driven I/O (O_ASYNC)")
	if f.Passed || f.Kind != kindSocket && f.Kind != kindCarrier {
		return refusal
	}
	own, err := s.copyOf(f)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(own) }()
	if sig, err := unix.FcntlInt(uintptr(own), unix.F_GETSIG, 0); err != nil || sig != 0 || sys.Owner(own) != s.p.PID {
		return refusal
	}
	return nil
}

// askSIGIO is for a process that has its own rights, with which the signal is sent, and what its sockets had received.
func (r *Restorer) askSIGIO(f *File, b *inject.Batch) {
	if f.Flags&unix.O_ASYNC != 0 && f.Kind != kindCommon {
		b.Call("fcntl", unix.SYS_FCNTL, f.first(), unix.F_SETOWN, r.p.PID)
		b.Call("fcntl", unix.SYS_FCNTL, f.first(), unix.F_SETFL, f.Flags)
	}
}
