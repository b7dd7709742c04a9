package image

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/vproc/inject"
)

// A process has a set of allocated protection keys, and each area has one key; see pkeys(7). The rights of each
// thread are in its XSAVE area. The kernel allocates one more key for itself when memory is first made execute-only.
const (
	keyCount = 16
	// unmapped is an address above those of any process.
	unmapped uint64 = 1 << 62
)

func (h *Host) hasKeys() bool { return h.machine.Xsave.component(pkruComponent) != nil }

// askKeys finds the allocated keys. pkey_mprotect(2) checks the key before the address (do_mprotect_pkey in
// mm/mprotect.c).
func (s *Snapshot) askKeys(b *inject.Batch) answer {
	probes := map[int]*inject.Call{}
	for key := 1; key < keyCount && s.host.hasKeys(); key++ {
		probes[key] = b.Try(unix.SYS_PKEY_MPROTECT, unmapped, pageSize, unix.PROT_NONE, key)
	}
	return func() error {
		for key, probe := range probes {
			if errors.Is(probe.Err(), unix.ENOMEM) {
				s.Keys |= 1 << key
			}
		}
		own := s.executeOnlyKey()
		for _, a := range s.Areas {
			if a.Key != 0 && s.Keys>>a.Key&1 == 0 && (a.Key != own || !a.executeOnly()) {
				return fmt.Errorf("its memory at %#x has protection key %d, which it has freed", a.Start, a.Key)
			}
		}
		return nil
	}
}

func (a *Area) executeOnly() bool { return a.protection() == unix.PROT_EXEC }

// executeOnlyKey returns the key that the kernel has allocated, or 0 if no area has it.
func (p *Process) executeOnlyKey() uint32 {
	is := func(a *Area) bool { return a.Key != 0 && p.Keys>>a.Key&1 == 0 && a.executeOnly() }
	if i := slices.IndexFunc(p.Areas, is); i >= 0 {
		return p.Areas[i].Key
	}
	return 0
}

func (p *Process) usesKeys() bool { return p.Keys != 0 || p.executeOnlyKey() != 0 }

func (r *Restorer) checkKeys() error {
	if r.usesKeys() && !r.host.hasKeys() {
		return errors.New("it uses protection keys, which this machine lacks")
	}
	return nil
}

// allocateKeys precedes mapAreas. pkey_alloc(2) returns the lowest free key, so it takes all and frees the rest.
func (r *Restorer) allocateKeys(b *inject.Batch) {
	if !r.usesKeys() {
		return
	}
	const what = "allocate its protection keys"
	for key := 1; key < keyCount; key++ {
		b.Call(what, unix.SYS_PKEY_ALLOC, 0, 0)
	}
	if own := r.executeOnlyKey(); own != 0 { // the kernel takes it for the first such mapping
		b.Call(what, unix.SYS_PKEY_FREE, own)
	}
}

// assignKeys gives the areas their keys, and frees those that the process did not have.
func (r *Restorer) assignKeys(b *inject.Batch) {
	if !r.usesKeys() {
		return
	}
	const what = "assign its protection keys"
	own := r.executeOnlyKey()
	for _, a := range r.Areas {
		if a.Key != 0 && a.Key != own {
			b.Call(what, unix.SYS_PKEY_MPROTECT, a.Start, a.size(), a.protection(), a.Key)
		}
	}
	for key := uint32(1); key < keyCount; key++ {
		if r.Keys>>key&1 == 0 && key != own {
			b.Call(what, unix.SYS_PKEY_FREE, key)
		}
	}
}
