package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// The XSAVE area holds a thread's floating-point and vector registers. Newer processors add components to it. See the
// Intel Software Developer's Manual, volume 1, chapter 13, and Documentation/arch/x86/xstate.rst.
const (
	legacySize = 512 // the FXSAVE area, which is all that a processor without XSAVE has
	headerSize = 64  // it starts with the bitmap of the components in use

	legacyComponents  = 1<<0 | 1<<1 // x87 and SSE
	pkruComponent     = 9
	tileDataComponent = 18

	defaultPKRU = 0x55555554 // init_pkru_value in arch/x86/mm/pkeys.c
	// frameOverhead bounds the size of a signal frame without its XSAVE area.
	frameOverhead = 1 << 10

	archGetPermission, archRequestPermission = 0x1022, 0x1023 // ARCH_GET_XCOMP_PERM, ARCH_REQ_XCOMP_PERM
)

// localLayout returns the layout of this processor.
func localLayout() *XsaveLayout {
	const leaf = 0xd
	enabled := sys.XCR0()
	if enabled == 0 {
		return &XsaveLayout{Size: legacySize}
	}
	l := &XsaveLayout{Size: legacySize + headerSize}
	for n := range bits(enabled &^ legacyComponents) {
		c := sys.CPUID(leaf, uint32(n))
		l.Components = append(l.Components, &XsaveComponent{Number: uint32(n), Offset: c[1], Size: c[0]})
		l.Size = max(l.Size, c[1]+c[0])
	}
	return l
}

func (l *XsaveLayout) component(number uint32) *XsaveComponent {
	if i := slices.IndexFunc(l.Components, func(c *XsaveComponent) bool { return c.Number == number }); i >= 0 {
		return l.Components[i]
	}
	return nil
}

// componentsInUse returns the bitmap of an XSAVE area.
func componentsInUse(state []byte) uint64 {
	if len(state) < legacySize+headerSize {
		return legacyComponents
	}
	return binary.LittleEndian.Uint64(state[legacySize:])
}

// checkFrom fails unless l extends another layout. Components cannot move, and the area cannot shrink, because the
// stack of a thread in a signal handler has such an area too.
func (l *XsaveLayout) checkFrom(old *XsaveLayout) error {
	moved := func(c *XsaveComponent) bool {
		here := l.component(c.Number)
		return here != nil && (here.Offset != c.Offset || here.Size != c.Size)
	}
	if l.Size < old.Size || slices.ContainsFunc(old.Components, moved) {
		return errors.New("the processor saves registers in another layout; use processors of one vendor")
	}
	return nil
}

// extend converts the XSAVE area of a layout that checkFrom accepts.
func (l *XsaveLayout) extend(old *XsaveLayout, state []byte) ([]byte, error) {
	if len(state) != int(old.Size) {
		return nil, fmt.Errorf("%w: a thread has %d bytes of XSAVE state instead of %d", ErrDamaged, len(state),
			old.Size)
	}
	inUse := componentsInUse(state)
	for n := range bits(inUse &^ legacyComponents) {
		if l.component(uint32(n)) == nil {
			return nil, fmt.Errorf("it uses XSAVE component %d, which the processor lacks", n)
		}
	}
	extended := make([]byte, l.Size)
	if copy(extended, state); l.Size == legacySize {
		return extended, nil
	}
	if c := l.component(pkruComponent); c != nil && old.component(pkruComponent) == nil { // zero would allow all keys
		binary.LittleEndian.PutUint32(extended[c.Offset:], defaultPKRU)
		inUse |= 1 << pkruComponent
	}
	binary.LittleEndian.PutUint64(extended[legacySize:], inUse)
	return extended, nil
}

// checkAltstack fails if signal frames have outgrown a thread's alternate stack.
func (l *XsaveLayout) checkAltstack(t *Thread) error {
	var stack struct{ Start, Flags, Size uint64 }
	frame := uint64(l.Size)
	if c := l.component(tileDataComponent); c != nil { // frames have it only with the permission
		frame -= uint64(c.Size)
	}
	if _, err := binary.Decode(t.Altstack, binary.NativeEndian, &stack); err == nil && stack.Size != 0 &&
		stack.Size < frame+frameOverhead {
		return fmt.Errorf("the signal stack of thread %d is too small for the registers of this processor", t.Tid)
	}
	return nil
}

// checkRegisters fails unless the process's registers fit this processor, and converts them.
func (r *Restorer) checkRegisters() error {
	here, old := r.host.machine.Xsave, r.Machine.Xsave
	if old == nil { // an earlier release has written the image
		if size := len(r.Threads[0].Xstate); size != int(here.Size) {
			return fmt.Errorf("it ran on a processor with %d bytes of XSAVE state, and this one has %d", size,
				here.Size)
		}
		return nil
	}
	if err := here.checkFrom(old); err != nil {
		return err
	}
	grows := slices.ContainsFunc(here.Components, func(c *XsaveComponent) bool {
		return old.component(c.Number) == nil
	})
	for _, t := range r.Threads {
		state, err := here.extend(old, t.Xstate)
		if err == nil && grows {
			err = here.checkAltstack(t)
		}
		if err != nil {
			return err
		}
		r.xstates = append(r.xstates, state)
	}
	if grows {
		return r.findSaveSizes()
	}
	return nil
}

// xstateFor returns the XSAVE area of Threads[i] for this processor.
func (r *Restorer) xstateFor(i int) []byte {
	if r.xstates == nil {
		return r.Threads[i].Xstate
	}
	return r.xstates[i]
}

// askTiles asks for the AMX permission. ptrace(2) can set the tile registers only in a thread that has used them, so
// they must not be in use.
func (s *Snapshot) askTiles(b *inject.Batch) answer {
	permitted := make([]byte, 8)
	call := b.Try(sysArchPrctl, archGetPermission, permitted)
	return func() error {
		s.UsesTiles = call.Err() == nil && binary.NativeEndian.Uint64(permitted)>>tileDataComponent&1 != 0
		for _, t := range s.Threads {
			if componentsInUse(t.Xstate)>>tileDataComponent&1 != 0 {
				return fmt.Errorf("thread %d is using AMX registers; %w", t.Tid, socket.ErrBusy)
			}
		}
		return nil
	}
}

// requestTiles adds the request for the AMX permission, which execve(2) has cleared, to a batch.
func (r *Restorer) requestTiles(b *inject.Batch) {
	if r.UsesTiles {
		b.Call("request the permission for AMX", sysArchPrctl, archRequestPermission, tileDataComponent)
	}
}

// sysArchPrctl is the number of arch_prctl(2) on x86-64.
const sysArchPrctl = 158
