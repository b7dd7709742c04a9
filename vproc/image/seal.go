package image

import (
	"cmp"
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Seal completes Build with the steps that execve(2) does not undo. Each step skips what has already been done, so
// Reseal can follow an interruption at any point.
func (r *Restorer) Seal() error {
	for _, step := range []func() error{
		r.denyAccess, r.setFilters,
		func() error { return r.eachThread(r.dropPrivileges) },
		// With rseq(2), the program's memory decides where a thread continues, so no thread may be privileged.
		func() error { return r.eachThread((*Thread).setRseq) },
		r.sealSettings, r.endReservations, r.setPending,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// Reseal is like Seal for a parked process that an earlier daemon has built.
func Reseal(p *inject.Process, dump *Process, move Repeater) error {
	r := &Restorer{Process: dump, p: p, move: move}
	r.inherit()
	if len(p.Threads) != len(dump.Threads) {
		return errors.New("one of its threads was killed")
	}
	return r.Seal()
}

// sealCaps returns the capabilities that Seal needs. Until then they are permitted but not effective.
func sealCaps() uint64 { return sys.PermittedCaps() & (1<<unix.CAP_SETPCAP | 1<<unix.CAP_SYS_ADMIN) }

// raise makes sealCaps effective, unless the thread has already dropped them.
func (c *Credentials) raise(b *inject.Batch) {
	c.capset(b, "", c.Effective|sealCaps(), c.Permitted|sealCaps())
}

func (r *Restorer) dropPrivileges(t *Thread, to *inject.Thread) error {
	const what = "drop its privileges"
	status, err := proc.File(to.TID, "status")
	if err != nil {
		return err
	}
	var b inject.Batch
	c := r.Credentials
	c.raise(&b)
	for n := range bits(number(status, "CapBnd", 16) &^ c.Bounding) {
		b.Call(what, unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, n)
	}
	b.Try(unix.SYS_PRCTL, unix.PR_SET_SECUREBITS, t.Securebits)
	securebits := b.Call(what, unix.SYS_PRCTL, unix.PR_GET_SECUREBITS)
	c.capset(&b, what, c.Effective, c.Permitted)
	putSettings(&b, t.Settings, true)
	if err := to.Run(&b); err != nil || uint64(securebits.Value) != t.Securebits {
		return cmp.Or(err, errors.New("cannot set its securebits"))
	}
	return nil
}

func (t *Thread) setRseq(to *inject.Thread) error {
	var rseq inject.Rseq
	if _, err := binary.Decode(t.Rseq, binary.NativeEndian, &rseq); err != nil {
		return ErrDamaged
	} else if rseq.Address == to.Rseq.Address {
		return nil
	}
	_, err := to.Call("rseq", unix.SYS_RSEQ, rseq.Address, rseq.Size, 0, rseq.Signature)
	return err
}

// denyAccess protects the memory until sealSettings. Otherwise the user could write to it through a thread that has
// dropped sealCaps, while other threads still have them.
func (r *Restorer) denyAccess() error {
	_, err := r.p.Main().Call("PR_SET_DUMPABLE", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0)
	return err
}

func (r *Restorer) sealSettings() error {
	var b inject.Batch
	b.Call("PR_SET_DUMPABLE", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, r.Settings[unix.PR_SET_DUMPABLE]&1)
	putSettings(&b, r.Settings, true)
	return r.p.Main().Run(&b)
}
