package image

import (
	"bytes"
	"debug/elf"
	"fmt"
	"os"
	"slices"
)

// At boot, Linux replaces some instructions of the vDSO with the best ones for the processor (init_vdso_image in
// arch/x86/entry/vdso/vma.c). One kernel therefore has several vDSOs, with the same addresses for all functions.

const (
	// maxPatch bounds the length of such a replacement, in bytes.
	maxPatch = 16
	// buildIDNote is the type and name of an ELF note: NT_GNU_BUILD_ID.
	buildIDNote = "\x03\x00\x00\x00GNU\x00"
)

// kernelAreas returns the areas of this process that the kernel has made: the vDSO and its data.
func kernelAreas() ([]*Area, error) {
	areas, err := areasOf(os.Getpid(), "maps")
	return slices.DeleteFunc(described(areas), func(a *Area) bool { return !a.ofKernel() }), err
}

// ownVdso returns the vDSO among the areas of this process, or nil if it has none.
func ownVdso(areas []*Area) ([]byte, error) {
	i := slices.IndexFunc(areas, (*Area).isVdso)
	if i < 0 {
		return nil, nil
	}
	memory, err := os.Open("/proc/self/mem")
	if err != nil {
		return nil, err
	}
	defer func() { _ = memory.Close() }()
	text := make([]byte, areas[i].size())
	_, err = memory.ReadAt(text, int64(areas[i].Start))
	return text, err
}

// buildID returns the notes of a vDSO, which include its build ID, or nil if there is none.
func buildID(text []byte) []byte {
	file, err := elf.NewFile(bytes.NewReader(text))
	if err != nil {
		return nil
	}
	for _, p := range file.Progs {
		if p.Type != elf.PT_NOTE || p.Off+p.Filesz > uint64(len(text)) {
			continue
		}
		if notes := text[p.Off:][:p.Filesz]; bytes.Contains(notes, []byte(buildIDNote)) {
			return notes
		}
	}
	return nil
}

// codeBefore returns the bytes of an unchanged vDSO that precede a thread's next instruction, or nil if the thread is
// elsewhere.
func (p *Process) codeBefore(t *Thread, text []byte) []byte {
	vdso := p.vdsoArea()
	if vdso == nil {
		return nil
	}
	if at := t.instruction() - vdso.Start; at >= maxPatch && at <= uint64(len(text)) {
		return text[at-maxPatch : at]
	}
	return nil
}

// takeVdsoPositions records what checkVdso needs. It follows all steps that change a thread's registers.
func (s *Snapshot) takeVdsoPositions() error {
	for i, t := range s.Threads {
		t.VdsoCode, t.InVdso = s.codeBefore(t, s.host.vdso), s.p.Threads[i].InVdso
	}
	if s.VdsoCopy, s.Padding = s.p.VdsoCopy(), s.p.Padding(); s.VdsoCopy == 0 && s.Padding == 0 {
		s.VdsoText = s.host.vdso
	}
	return nil
}

// codeRoom returns the end of the vDSO or of the padding that replaces it, or 0 if the image is damaged.
func (p *Process) codeRoom() uint64 {
	if vdso := p.vdsoArea(); vdso != nil {
		return vdso.End
	}
	return p.Padding
}

// checkVdso fails unless the process can use the vDSO of this machine, and adapts the description to it.
func (r *Restorer) checkVdso() error {
	here := r.host.machine
	if bytes.Equal(here.Vdso, r.Machine.Vdso) {
		return nil
	} else if r.Padding != 0 { // only the vDSO reads the kernel's data, which may have another size here
		r.Areas = slices.DeleteFunc(r.Areas, (*Area).ofKernel)
		return nil
	}
	if len(here.VdsoId) == 0 || !bytes.Equal(here.VdsoId, r.Machine.VdsoId) {
		if err := r.changeKernel(); err != nil {
			return fmt.Errorf("it ran on Linux %s, and this is Linux %s: %w", r.Machine.Kernel, here.Kernel, err)
		}
		return nil
	}
	for _, t := range r.Threads {
		if !bytes.Equal(t.VdsoCode, r.codeBefore(t, r.host.vdso)) {
			return fmt.Errorf("thread %d is at an instruction of the vDSO that this processor does not use; try again",
				t.Tid)
		}
	}
	return nil
}
