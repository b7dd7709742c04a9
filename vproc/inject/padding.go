package inject

import (
	"bytes"
	"debug/elf"
	"fmt"

	"golang.org/x/sys/unix"
)

// A process may have no vDSO: Valgrind unmaps it, and the kernel parameter vdso=0 omits it. The padding after the code
// of its program or of a library then takes the place of the vDSO's end.

// maxSegments bounds the program headers that are read from the memory of a process.
const maxSegments = 64

// Padding returns the address at which the padding ends that replaces the vDSO's, or 0 if the process has a vDSO.
func (p *Process) Padding() uint64 { return p.padding }

// findPadding returns the end of the first private mapping of code whose last VdsoRoom bytes belong to no segment, or
// 0. The result is the same for each tracer.
func (p *Process) findPadding() uint64 {
	var header uint64 // the address of the start of file
	var file string
	for line := range bytes.Lines(p.Maps) {
		var start, end, offset, inode uint64
		var rights, device string
		if _, err := fmt.Sscanf(string(line), "%x-%x %s %x %s %d", &start, &end, &rights, &offset, &device,
			&inode); err != nil || inode == 0 {
			continue
		}
		own := fmt.Sprint(device, " ", inode)
		if offset == 0 {
			header, file = start, own
		}
		if rights == "r-xp" && own == file && p.endsInPadding(header, offset+end-start) && p.isFixed(start, end) {
			return end
		}
	}
	return 0
}

// isFixed reports whether only root can truncate the file of a mapping, which would replace the trampoline.
func (p *Process) isFixed(start, end uint64) bool {
	var file, program unix.Stat_t
	if unix.Stat(fmt.Sprintf("/proc/%d/map_files/%x-%x", p.Task(), start, end), &file) != nil {
		return false
	}
	return file.Uid == 0 && file.Mode&0o022 == 0 ||
		unix.Stat(fmt.Sprintf("/proc/%d/exe", p.Task()), &program) == nil &&
			program.Dev == file.Dev && program.Ino == file.Ino // ETXTBSY
}

// endsInPadding reports whether a segment of code ends in the page before an offset, and leaves VdsoRoom bytes of it.
// header is the address of the ELF file.
func (p *Process) endsInPadding(header, offset uint64) bool {
	var h elf.Header64
	if p.Read(header, &h) != nil || !bytes.HasPrefix(h.Ident[:], []byte(elf.ELFMAG)) || h.Phnum > maxSegments {
		return false
	}
	segments := make([]elf.Prog64, h.Phnum)
	if p.Read(header+h.Phoff, segments) != nil {
		return false
	}
	for _, s := range segments {
		if rest := offset - s.Off - s.Memsz; elf.ProgType(s.Type) == elf.PT_LOAD &&
			elf.ProgFlag(s.Flags)&elf.PF_X != 0 && VdsoRoom <= rest && rest < pageSize {
			return true
		}
	}
	return false
}
