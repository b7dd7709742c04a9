package sys

import (
	"cmp"
	"encoding/binary"
)

// trampoline is never called; its instructions are copied.
func trampoline() //nolint:unused // in assembly

// trampolineText returns the address of trampoline.
func trampolineText() uintptr

// Program returns the executable file.
func (t *Trampoline) Program() []byte {
	const parametersAt, parametersSize = 0x400 - textOffset, 80 // see trampoline_amd64.s
	image := make([]byte, parametersAt+parametersSize)
	copy(image, instructions(trampolineText()))
	place := func(v any) uint64 {
		address := uint64(loadAddress + textOffset + len(image))
		image, _ = binary.Append(image, binary.LittleEndian, v) // all values have a fixed size
		return address
	}
	stringIf := func(wanted bool, s string) uint64 {
		if !wanted {
			return 0
		}
		return place([]byte(s + "\x00"))
	}
	var files []uint64
	for _, file := range t.Files {
		files = append(files, stringIf(true, file), stringIf(t.Searched, file+"/"))
	}
	parameters := [parametersSize / 8]uint64{
		uint64(t.FD), stringIf(true, t.Dir), place(append(files, 0)), stringIf(t.Shell, "/bin/sh"),
		uint64(cmp.Or(t.ReportFD, -1)), uint64(t.ReportTag),
		place(t.ChdirReport), uint64(len(t.ChdirReport)), place(t.ExecReport), uint64(len(t.ExecReport)),
	}
	_, _ = binary.Encode(image[parametersAt:], binary.LittleEndian, parameters[:]) // the space is reserved
	return executable(image)
}
