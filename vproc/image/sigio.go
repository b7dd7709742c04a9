package image

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// An open file can have an owner, who gets its SIGIO and SIGURG, and another signal instead of SIGIO; see fcntl(2).
// File.Owner is omitted where readers before version 5 do the same without it: if there is nothing to set, and for a
// socket pair with O_ASYNC that sends SIGIO to the process.

const errAsync = "it uses signal-driven I/O (O_ASYNC)"

// takeOwner needs f.own.
func (f *openFile) takeOwner() error {
	if f.Flags&unix.O_PATH != 0 {
		return nil
	}
	kind, pid, err1 := sys.Owner(f.own)
	signal, err2 := unix.FcntlInt(uintptr(f.own), unix.F_GETSIG, 0)
	if pid != 0 || signal != 0 || f.Flags&unix.O_ASYNC != 0 {
		f.Owner = &Owner{Kind: kind, Pid: pid, Signal: int32(signal)}
	}
	return cmp.Or(err1, err2)
}

// checkSIGIO is for a file that has been described.
func (s *Snapshot) checkSIGIO(f *openFile) error {
	o, async := f.Owner, f.Flags&unix.O_ASYNC != 0 && f.Flags&unix.O_PATH == 0
	own := o.GetKind() == sys.OwnerProcess && int(o.GetPid()) == s.p.PID
	member := f.Lease != nil && o.GetKind() == sys.OwnerProcess && s.set.Has(int(o.GetPid()))
	switch {
	case f.Kind == kindCommon:
	case !async && (o == nil || f.Stream != 0 || f.Kind == KindTerminal): // a terminal keeps that of earlier programs
		f.Owner = nil
	case o == nil || f.Passed || f.Stream != 0 || async && !f.signalsInStep() && !f.signalsLate():
		return errors.New(errAsync)
	case async && o.Pid == 0 && f.isPty(): // turning the flag on would give it an owner; see __tty_fasync
		return errors.New(errAsync + ", and its owner has exited")
	case f.stat.Mode&unix.S_IFMT == unix.S_IFDIR:
		return errors.New("it may be watched with F_NOTIFY")
	case f.Lease != nil && f.Kind != "file":
		return errors.New(errLease)
	case o.Pid != 0 && !own && !member && (o.Kind != sys.OwnerThread || s.p.Thread(int(o.Pid)) == nil):
		return fmt.Errorf("it sends its signals to another process or a group, %d (F_SETOWN)", o.Pid)
	case async && o.Signal != 0 && len(f.Descriptors) > 1 && !f.Lease.GetEnding():
		return errors.New(errAsync + ", and the descriptor that its signals name is not known")
	case async && o.Pid != 0 && f.signalsLate() && !s.expectsSIGIO():
		return errors.New(errAsync + ", but SIGIO would kill it")
	case async && own && o.Signal == 0 && (f.Kind == kindSocket || f.Kind == kindCarrier):
		f.Owner = nil
	}
	return nil
}

// signalsInStep reports whether nothing can happen to a file while its process is frozen.
func (f *File) signalsInStep() bool {
	return slices.Contains([]string{kindSocket, kindCarrier, "pipe", kindPackets, "file", "device"}, f.Kind)
}

// signalsLate reports whether a file can become ready before it is set up to send a signal. Its owner then gets one
// SIGIO in any case, which asks a program to look at all its files.
func (f *File) signalsLate() bool {
	return f.Kind == kindSteered || f.Kind == kindInotify || f.Kind == kindFifo || f.isPty()
}

func (f *File) isPty() bool { return f.Kind == kindMaster || f.Kind == kindSlave }

func (s *Snapshot) expectsSIGIO() bool {
	const bit = 1 << (unix.SIGIO - 1)
	return number(s.status, "SigCgt", 16)&bit != 0 || number(s.status, "SigIgn", 16)&bit != 0 ||
		!slices.ContainsFunc(s.p.Threads, func(t *inject.Thread) bool { return t.Mask&bit == 0 })
}

// askSIGIO is for a process that has its own rights, with which the signal is sent, and what its sockets had received.
func (r *Restorer) askSIGIO(f *File, b *inject.Batch) {
	o, async := f.Owner, f.Flags&unix.O_ASYNC != 0
	if f.Kind == kindCommon || o == nil && !async {
		return
	} else if o == nil {
		o = &Owner{Kind: sys.OwnerProcess, Pid: int32(r.p.PID)}
	}
	what := fmt.Sprintf("set up the signals of descriptor %d", f.first())
	b.Call(what, unix.SYS_FCNTL, f.first(), unix.F_SETOWN_EX, inject.Bytes([]int32{o.Kind, o.Pid}))
	b.Call(what, unix.SYS_FCNTL, f.first(), unix.F_SETSIG, o.Signal)
	if !async {
		return
	}
	// Signals name the descriptor with which the flag was turned on, which may have been one of the daemon.
	b.Call(what, unix.SYS_FCNTL, f.first(), unix.F_SETFL, f.Flags&^unix.O_ASYNC)
	b.Call(what, unix.SYS_FCNTL, f.first(), unix.F_SETFL, f.Flags)
	switch {
	case !f.signalsLate() || o.Pid == 0:
	case o.Kind == sys.OwnerThread:
		b.Call(what, unix.SYS_TGKILL, r.p.PID, o.Pid, unix.SIGIO)
	default:
		b.Call(what, unix.SYS_KILL, r.p.PID, unix.SIGIO)
	}
}
