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

// ownVdso returns the vDSO of this process, or nil if it has none.
func ownVdso() ([]byte, error) {
	areas, err := areasOf(os.Getpid(), "maps")
	i := slices.IndexFunc(areas, func(a area) bool { return a.Kernels == "[vdso]" })
	if i < 0 {
		return nil, err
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
	i := slices.IndexFunc(p.Areas, func(a *Area) bool { return a.Kernels == "[vdso]" })
	if i < 0 {
		return nil
	}
	if at := t.instruction() - p.Areas[i].Start; at >= maxPatch && at <= uint64(len(text)) {
		return text[at-maxPatch : at]
	}
	return nil
}

// takeVdsoPositions records what checkVdso needs. It follows all steps that change a thread's registers.
func (s *Snapshot) takeVdsoPositions() error {
	for _, t := range s.Threads {
		t.VdsoCode = s.codeBefore(t, s.host.vdso)
	}
	return nil
}

// checkVdso fails unless the process can use the vDSO of the machine here.
func (r *Restorer) checkVdso() error {
	here := r.host.machine
	if bytes.Equal(here.Vdso, r.Machine.Vdso) {
		return nil
	}
	if len(here.VdsoId) == 0 || !bytes.Equal(here.VdsoId, r.Machine.VdsoId) {
		return fmt.Errorf("it ran on Linux %s, whose vDSO differs from that of Linux %s here; use the same kernel",
			r.Machine.Kernel, here.Kernel)
	}
	for _, t := range r.Threads {
		if !bytes.Equal(t.VdsoCode, r.codeBefore(t, r.host.vdso)) {
			return fmt.Errorf("thread %d is at an instruction of the vDSO that this processor does not use; try again",
				t.Tid)
		}
	}
	return nil
}
