package image

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"ssi/vproc/inject"
)

// A program looks up the functions of the vDSO once. When it moves to another kernel, a copy of its first vDSO
// therefore stays at that address, as private memory, and the kernel's vDSO is placed elsewhere. Each function in
// forwarded becomes a jump to a stub at the end of the copy, and the stub jumps to the kernel's function. Later
// changes of kernel only rewrite the stubs. See decision 0106.
const (
	stubCode = "\xff\x25\x00\x00\x00\x00" // JMP to the address that follows
	stubSize = uint64(len(stubCode)) + 8
	// breakpoint fills the rest of a forwarded function, which would compute a wrong time.
	breakpoint = "\xcc"
	// usualVdso is the address for the kernel's vDSO, far from where programs have their heaps and mappings.
	usualVdso = 1 << 46
)

// forwarded has the functions that need the kernel's data. Processes have stubs in this order, so only append to it.
var forwarded = [...]string{"clock_gettime", "gettimeofday", "time", "clock_getres", "getcpu"}

// selfContained has the functions that keep working in the copy. getrandom finds zeros in place of the kernel's data,
// and makes the system call (lib/vdso/getrandom.c).
var selfContained = [...]string{"getrandom", "sgx_enter_enclave", "futex_robust_list32_try_unlock",
	"futex_robust_list64_try_unlock"}

// vdsoSymbols describes the functions of a vDSO.
type vdsoSymbols struct {
	forwarded [len(forwarded)]elf.Symbol
	unknown   []string
}

func parseVdso(text []byte) (*vdsoSymbols, error) {
	file, err := elf.NewFile(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	symbols, err := file.DynamicSymbols()
	if err != nil {
		return nil, err
	}
	if len(file.Progs) == 0 || file.Progs[0].Vaddr != 0 || len(text) < inject.VdsoRoom ||
		file.Progs[0].Memsz > uint64(len(text)-inject.VdsoRoom) {
		return nil, errors.New("it has no free room at its end")
	}
	v, size := &vdsoSymbols{}, file.Progs[0].Memsz
	for _, s := range symbols {
		name := strings.TrimPrefix(s.Name, "__vdso_")
		if i := slices.Index(forwarded[:], name); i >= 0 {
			v.forwarded[i] = s
		} else if elf.ST_TYPE(s.Info) == elf.STT_FUNC && !slices.Contains(selfContained[:], name) {
			v.unknown = append(v.unknown, name)
		}
	}
	for i, s := range v.forwarded {
		if s.Size < jumpSize || s.Value > size || s.Size > size-s.Value {
			return nil, fmt.Errorf("it lacks the function %s", forwarded[i])
		}
	}
	return v, nil
}

// copyOfVdso returns the copy of a vDSO, without the stubs.
func copyOfVdso(text []byte) ([]byte, error) {
	v, err := parseVdso(text)
	if err != nil {
		return nil, err
	} else if len(v.unknown) > 0 {
		return nil, fmt.Errorf("ssi does not know its function %s", v.unknown[0])
	}
	text = slices.Clone(text)
	clear(text[len(text)-inject.VdsoRoom:])
	for i, s := range v.forwarded {
		stub := uint64(len(text)) - inject.CopyRoom + uint64(i)*stubSize
		copy(text[s.Value:], append(jump(s.Value, stub), strings.Repeat(breakpoint, int(s.Size-jumpSize))...))
	}
	return text, nil
}

// vdsoArea returns the area of the kernel's vDSO, or nil.
func (p *Process) vdsoArea() *Area {
	if i := slices.IndexFunc(p.Areas, (*Area).isVdso); i >= 0 {
		return p.Areas[i]
	}
	return nil
}

func (a *Area) isVdso() bool { return a.Kernels == "[vdso]" }

func (a *Area) ofKernel() bool { return a.Kernels != "" }

// changeKernel changes the description to that of a process which has this kernel's vDSO.
func (r *Restorer) changeKernel() error {
	old := r.vdsoArea()
	if old == nil || r.VdsoCopy == 0 && uint64(len(r.VdsoText)) != old.size() {
		return errors.New("the ssi that saved it cannot change kernels; upgrade it, or use the same kernel")
	} else if r.host.vdsoError != nil {
		return fmt.Errorf("the vDSO here cannot be used: %w", r.host.vdsoError)
	}
	for _, t := range r.Threads {
		if t.InVdso && !r.Provisional {
			return fmt.Errorf("thread %d is in a call of the vDSO; try again while it runs", t.Tid)
		}
	}
	own := r.host.kernelAreas
	// The previous vDSO is still among the areas, so no stale return address can lead into the new one.
	at := gap(slices.Clone(r.Areas), usualVdso, own[len(own)-1].End-own[0].Start)
	if r.VdsoCopy == 0 {
		if err := r.keepVdso(old); err != nil {
			return fmt.Errorf("its vDSO cannot be copied: %w", err)
		}
	}
	r.Areas = slices.DeleteFunc(r.Areas, (*Area).ofKernel)
	for _, a := range own {
		start := at + a.Start - own[0].Start
		r.Areas = append(r.Areas, &Area{Start: start, End: start + a.size(), Kernels: a.Kernels})
	}
	slices.SortFunc(r.Areas, byAddress)
	r.Machine = proto.CloneOf(r.Machine)
	r.Machine.Vdso, r.Machine.VdsoId = r.host.machine.Vdso, r.host.machine.VdsoId
	return nil
}

// keepVdso turns the kernel's areas into private memory: the copy, and zeros in place of the data.
func (p *Process) keepVdso(old *Area) error {
	text, err := copyOfVdso(p.VdsoText)
	if err != nil {
		return err
	}
	p.VdsoText, p.VdsoCopy = text, old.End
	for _, a := range p.Areas {
		if a.ofKernel() {
			a.Kernels, a.Offset, a.Flags = "", 0, []string{"rd"}
		}
	}
	old.Flags = append(old.Flags, "ex")
	return nil
}

// linkVdso makes the copy, if there is one, lead to the kernel's vDSO. It follows fill.
func (r *Restorer) linkVdso() error {
	if r.VdsoCopy == 0 {
		return nil
	}
	vdso := r.vdsoArea()
	if vdso == nil {
		return fmt.Errorf("%w: the process has no vDSO", ErrDamaged)
	} else if r.host.vdsoError != nil {
		return fmt.Errorf("the vDSO here cannot be used: %w", r.host.vdsoError)
	}
	var stubs []byte
	for _, s := range r.host.vdsoSymbols.forwarded {
		stubs = binary.LittleEndian.AppendUint64(append(stubs, stubCode...), vdso.Start+s.Value)
	}
	_, err1 := r.p.Memory.WriteAt(r.VdsoText, int64(r.VdsoCopy)-int64(len(r.VdsoText))) // only for a new copy
	_, err2 := r.p.Memory.WriteAt(stubs, int64(r.VdsoCopy-inject.CopyRoom))
	if err := errors.Join(err1, err2, r.p.LinkVdso(vdso.End, r.VdsoCopy)); err != nil {
		return fmt.Errorf("link its vDSO to this kernel: %w", err)
	}
	return nil
}
