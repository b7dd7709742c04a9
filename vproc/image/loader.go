package image

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"ssi/vproc/inject"
)

// The dynamic loader of glibc saves the vector registers on the stack when it binds a function at its first call. It
// computes the size of that area once, at the start of the program. A processor with more registers would write beyond
// it, so the restore raises the size. See sysdeps/x86_64/dl-trampoline.h in glibc.
const (
	// allocation is "and $-64,%rsp; sub OFFSET(%rip),%rsp". The offset leads to the size.
	allocation = "\x48\x83\xe4\xc0\x48\x2b\x25"
	// saveDistance bounds the code between the allocation and the instruction that saves the registers.
	saveDistance = 192
	// saveOverhead bounds the room for the general registers in that area.
	saveOverhead = 256
	// maxLoaderText is far above the size of any loader.
	maxLoaderText = 16 << 20
)

// findSaveSizes finds the sizes that raiseSaveSizes must change.
func (r *Restorer) findSaveSizes() error {
	for _, a := range r.Areas {
		if a.Inode == 0 || !a.has("ex") {
			continue
		}
		name := string(r.Inodes[a.Inode-1].Path)
		if base := path.Base(name); !strings.HasPrefix(base, "ld-linux") && !strings.HasPrefix(base, "ld-2.") {
			continue
		}
		if err := r.findSaveSizesIn(a); err != nil {
			return fmt.Errorf("the processor has more registers than %s expects: %w", name, err)
		}
	}
	return nil
}

func (r *Restorer) findSaveSizesIn(a *Area) error {
	if r.carried[a.Inode] {
		return errors.New("this node lacks that version of the file")
	}
	f, err := os.Open(ownLink(r.found[a.Inode-1]))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	text := make([]byte, min(a.size(), maxLoaderText))
	n, _ := f.ReadAt(text, int64(a.Offset)) // the last page may extend beyond the file
	sites, sizes := findAllocations(text[:n], a.Start)
	if len(sites) == 0 {
		return errors.New("ssi cannot adapt that version")
	}
	for _, t := range r.Threads {
		for _, site := range sites {
			if t.instruction()-site < saveDistance {
				return fmt.Errorf("thread %d is binding a function; try again", t.Tid)
			}
		}
	}
	r.saveSizes = append(r.saveSizes, sizes...)
	return nil
}

// findAllocations returns the addresses of the allocations in code that is loaded at start, and those of their sizes.
func findAllocations(text []byte, start uint64) (sites, sizes []uint64) {
	const offsetSize = 4
	for at := 0; ; {
		i := bytes.Index(text[at:], []byte(allocation))
		end := at + i + len(allocation) + offsetSize
		if i < 0 || end > len(text) {
			return sites, sizes
		}
		offset := int32(binary.LittleEndian.Uint32(text[end-offsetSize:]))
		sites, sizes = append(sites, start+uint64(at+i)), append(sizes, start+uint64(end)+uint64(offset))
		at = end
	}
}

// raiseSaveSizes changes the sizes in the restored memory, which is read-only for the process.
func (r *Restorer) raiseSaveSizes() error {
	const alignment = 64
	for _, at := range r.saveSizes {
		var size uint64
		err := r.p.Read(at, &size)
		size = max(size, (uint64(r.host.machine.Xsave.Size)+saveOverhead)&^(alignment-1))
		if err == nil {
			_, err = r.p.Memory.WriteAt(inject.Bytes(size), int64(at))
		}
		if err != nil {
			return fmt.Errorf("adapt its dynamic loader to the processor: %w", err)
		}
	}
	return nil
}

// instruction returns the address at which a thread continues.
func (t *Thread) instruction() uint64 {
	var r inject.Registers
	_, _ = binary.Decode(t.Registers, binary.NativeEndian, &r) // setRegisters reports the error
	return r.IP
}
