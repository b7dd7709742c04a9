package image

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Seal completes Build with the steps that execve(2) does not undo. Each step skips what has already been done, so
// Reseal can follow an interruption at any point.
func (r *Restorer) Seal() error {
	for _, step := range []func() error{
		r.setFilters, r.dropPrivileges, r.sealSettings, r.endReservations, r.setPending,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// Reseal is like Seal for a parked process that an earlier daemon has built.
func (h *Host) Reseal(p *inject.Process, dump *Process, move Repeater) error {
	r := &Restorer{Process: dump, host: h, p: p, move: move}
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

func (r *Restorer) dropPrivileges() error {
	const what = "drop its privileges"
	all, securebits := inject.Batches{}, make([]*inject.Call, len(r.Threads))
	for i, t := range r.Threads {
		status, err := proc.File(r.thread(i).TID, "status")
		if err != nil {
			return err
		}
		b, c := all.Of(r.thread(i)), r.credentialsOf(t)
		denyAccess(b)
		c.raise(b)
		for n := range bits(number(status, "CapBnd", 16) &^ c.Bounding) {
			b.Call(what, unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, n)
		}
		b.Try(unix.SYS_PRCTL, unix.PR_SET_SECUREBITS, t.Securebits)
		securebits[i] = b.Call(what, unix.SYS_PRCTL, unix.PR_GET_SECUREBITS)
		c.capset(b, what, c.Effective, c.Permitted)
		putSettings(b, t.Settings, true)
	}
	if err := r.p.RunAll(all); err != nil {
		return err
	}
	for i, t := range r.Threads {
		if uint64(securebits[i].Value) != t.Securebits {
			return fmt.Errorf("thread %d: cannot set its securebits", t.Tid)
		}
	}
	return nil
}

// denyAccess protects the memory until sealSettings. Otherwise the user could write to it through a thread that has
// dropped sealCaps, while other threads still have them.
func denyAccess(b *inject.Batch) { b.Call("PR_SET_DUMPABLE", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0) }

// sealSettings needs all threads to be unprivileged. With rseq(2), the program's memory decides where they continue.
func (r *Restorer) sealSettings() error {
	all := inject.Batches{}
	for i, t := range r.Threads {
		var rseq inject.Rseq
		if _, err := binary.Decode(t.Rseq, binary.NativeEndian, &rseq); err != nil {
			return ErrDamaged
		} else if to := r.thread(i); rseq.Address != to.Rseq.Address {
			all.Of(to).Call("rseq", unix.SYS_RSEQ, rseq.Address, rseq.Size, 0, rseq.Signature)
		}
	}
	b := all.Of(r.p.Main())
	if !r.SharesTable() {
		b.Call("PR_SET_DUMPABLE", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, r.Settings[unix.PR_SET_DUMPABLE]&1)
	}
	putSettings(b, r.Settings, true)
	return r.p.RunAll(all)
}
