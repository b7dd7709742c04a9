package sys

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"unsafe"
)

// hollow is never called here: its bytes are copied.
func hollow() //nolint:unused // in assembly

// hollowText is where the bytes are.
func hollowText() uintptr

const (
	textEnd     = "SSI-END\n" // follows the last instruction of a program in assembly
	loadAddress = 0x10000000  // where executable maps its file
	textOffset  = 64 + 2*56   // the size of that file's headers
)

// Hollow is the executable file of a hollow process.
func Hollow() []byte { return executable(instructions(hollowText())) }

// instructions returns the program in assembly that starts at an address.
func instructions(at uintptr) []byte {
	const most = 1024
	text := unsafe.Slice((*byte)(*(*unsafe.Pointer)(unsafe.Pointer(&at))), most)
	return text[:bytes.Index(text, []byte(textEnd))]
}

// executable is a file of instructions: elf(5), static, one segment that can be read and executed.
func executable(text []byte) []byte {
	const base, head, page = loadAddress, textOffset, 0x1000
	size := head + uint64(len(text))
	file := bytes.NewBuffer(nil)
	for _, part := range []any{
		elf.Header64{
			Ident: [elf.EI_NIDENT]byte{0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB),
				byte(elf.EV_CURRENT)},
			Type: uint16(elf.ET_EXEC), Machine: uint16(elf.EM_X86_64), Version: uint32(elf.EV_CURRENT),
			Entry: base + head, Phoff: 64, Ehsize: 64, Phentsize: 56, Phnum: 2,
		},
		elf.Prog64{
			Type: uint32(elf.PT_LOAD), Flags: uint32(elf.PF_R | elf.PF_X),
			Vaddr: base, Paddr: base, Filesz: size, Memsz: size, Align: page,
		},
		elf.Prog64{Type: uint32(elf.PT_GNU_STACK), Flags: uint32(elf.PF_R | elf.PF_W), Align: 16},
		text,
	} {
		_ = binary.Write(file, binary.LittleEndian, part) // a buffer takes all
	}
	return file.Bytes()
}
