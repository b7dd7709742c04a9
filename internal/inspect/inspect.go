package inspect

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	// license is that of the instructions in this package. The kernel requires one that is compatible with the GPL.
	license = "Dual MIT/GPL"
	// recordSize is the size of a program's output for one object. It builds that at the top of its stack.
	recordSize = 24
	// Registers of the programs.
	arguments, object, task = asm.R6, asm.R7, asm.R8
)

// Inspector has the loaded programs. It is safe for concurrent use.
type Inspector struct {
	descriptors, holders, mappings, mappedFiles, ports, settings, urings, uringThreads int

	mu     sync.Mutex // guards the content of filter, aio, queues and events
	filter *ebpf.Map
	aio    *os.File     // the program of AIOContexts; nil until it is needed
	queues *queueReader // likewise
	events eventReader  // likewise
}

// Load loads the programs, which takes some tens of milliseconds. The caller must close the result.
func Load() (*Inspector, error) {
	types, err := btf.LoadKernelSpec()
	if err != nil {
		return nil, fmt.Errorf("read the kernel's types: %w", err)
	}
	a, in := &assembler{types: types}, &Inspector{}
	in.filter, err = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: filterBits / 8, MaxEntries: 1})
	if err != nil {
		return nil, err
	}
	in.holders = a.load("task", a.holders(in.filter.FD()))
	in.descriptors, in.mappings = a.load("task_file", a.descriptors()), a.load("task_vma", a.mappings())
	in.mappedFiles, in.ports = a.load("task_vma", a.mappedFiles()), a.loadPorts()
	in.settings = a.load("task_file", a.settings())
	in.urings, in.uringThreads = a.loadUrings()
	if err = a.err; err == nil {
		err = in.checkFlags()
	}
	if err != nil {
		in.Close()
		return nil, err
	}
	return in, nil
}

// Close unloads the programs. in may be nil.
func (in *Inspector) Close() {
	if in != nil {
		for _, program := range []int{in.descriptors, in.holders, in.mappings, in.mappedFiles, in.ports,
			in.settings, in.urings, in.uringThreads} {
			_ = unix.Close(program)
		}
		_, _ = in.filter.Close(), in.aio.Close()
		in.queues.close()
		in.events.close()
	}
}

// Offset returns the position of a member in a structure of the kernel.
func Offset(types *btf.Spec, structure, name string) (int16, error) {
	var s *btf.Struct
	if err := types.TypeByName(structure, &s); err != nil {
		return 0, err
	}
	if offset, found := find(s, name); found {
		return int16(offset.Bytes()), nil
	}
	return 0, fmt.Errorf("struct %s of this kernel has no member %s", structure, name)
}

// find also searches anonymous structures and unions.
func find(in btf.Type, name string) (btf.Bits, bool) {
	var members []btf.Member
	switch in := btf.UnderlyingType(in).(type) {
	case *btf.Struct:
		members = in.Members
	case *btf.Union:
		members = in.Members
	}
	for _, m := range members {
		if m.Name == name {
			return m.Offset, true
		} else if m.Name != "" {
			continue
		}
		if offset, found := find(m.Type, name); found {
			return m.Offset + offset, true
		}
	}
	return 0, false
}

// assembler builds programs for the running kernel, and collects the errors.
type assembler struct {
	types *btf.Spec
	err   error
}

func (a *assembler) offset(structure, name string) int16 {
	offset, err := Offset(a.types, structure, name)
	a.err = errors.Join(a.err, err)
	return offset
}

// member is "to = from->name".
func (a *assembler) member(to, from asm.Register, structure, name string, size asm.Size) asm.Instruction {
	return asm.LoadMem(to, from, a.offset(structure, name), size)
}

// put stores a register at an offset in the record.
func put(offset int16, from asm.Register, size asm.Size) asm.Instruction {
	return asm.StoreMem(asm.RFP, offset-recordSize, from, size)
}

// mayLoop begins a loop with a label. It jumps to "unfinished" when the program has run too long (may_goto).
func mayLoop(label string) asm.Instruction {
	const conditional = 0xe0 // BPF_JCOND
	jump := asm.Instruction{OpCode: asm.OpCode(unix.BPF_JMP | conditional), Offset: -1}
	return jump.WithSymbol(label).WithReference("unfinished")
}

// write writes the record. of is the type of the program's arguments.
func (a *assembler) write(of string) asm.Instructions {
	return a.writeStack(of, -recordSize, recordSize)
}

// writeStack writes a part of the stack.
func (a *assembler) writeStack(of string, at, size int32) asm.Instructions {
	return asm.Instructions{
		a.member(asm.R1, arguments, of, "meta", asm.DWord),
		a.member(asm.R1, asm.R1, "bpf_iter_meta", "seq", asm.DWord),
		asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, at), asm.Mov.Imm(asm.R3, size),
		asm.FnSeqWrite.Call(),
	}
}

func typeID[T btf.Type](a *assembler, name string) int32 {
	var found T
	if err := a.types.TypeByName(name, &found); err != nil {
		a.err = errors.Join(a.err, err)
		return 0
	}
	id, _ := a.types.TypeID(found) // it is one of these types
	return int32(id)
}

// load loads a program that runs body and then writes the record, unless body jumps to "skip". It returns -1 after an
// error.
func (a *assembler) load(iterator string, body asm.Instructions) int {
	program := slices.Concat(asm.Instructions{asm.Mov.Reg(arguments, asm.R1)}, body, a.write("bpf_iter__"+iterator),
		asm.Instructions{asm.Mov.Imm(asm.R0, 0).WithSymbol("skip"), asm.Return()})
	var code bytes.Buffer
	hook := typeID[*btf.Func](a, "bpf_iter_"+iterator)
	if a.err = errors.Join(a.err, program.Marshal(&code, binary.LittleEndian)); a.err != nil {
		return -1
	}
	fd, err := sys.LoadIterator("ssi_"+iterator, license, uint32(hook), code.Bytes())
	if err != nil {
		a.err = fmt.Errorf("load the iterator %s: %w", iterator, err)
	}
	return fd
}

// each runs a program, and passes the words of each record to take until that returns false.
func each(program int, of sys.Tasks, take func(a, b, c uint64) bool) error {
	fd, err := sys.Iterate(program, of)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	var buffer [512 * recordSize]byte
	for {
		n, err := sys.Read(fd, buffer[:])
		switch {
		case err != nil:
			return fmt.Errorf("read a BPF iterator: %w", err)
		case n == 0:
			return nil
		case n%recordSize != 0:
			return errors.New("a BPF iterator has returned part of a record")
		}
		for b := buffer[:n]; len(b) > 0; b = b[recordSize:] {
			if word := binary.LittleEndian.Uint64; !take(word(b), word(b[8:]), word(b[16:])) {
				return nil
			}
		}
	}
}
