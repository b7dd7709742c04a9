package inspect

import (
	"errors"
	"slices"

	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"
)

// The iterator over descriptors takes a reference to each file and runs its program once for each. This file has a
// program that is ten times as fast, because it loops over a whole descriptor table and writes only likely matches.

// filterBits is the size of a filter.
const filterBits = 1 << 16

// filter has a bit for each value that may be wanted. It is the value of a BPF array.
type filter [filterBits / 8]byte

func (f *filter) add(key uint64) { f[key%filterBits/8] |= 1 << (key % 8) }

// fileShift drops the bits that are the same in all addresses of files.
const fileShift = 6

// Holders is like Descriptors for all processes. It returns those that have one of the inodes, or the same open file
// description as one of files.
func (in *Inspector) Holders(inodes, files map[uint64]bool) (map[uint64][]Descriptor, error) {
	var f filter
	for inode := range inodes {
		f.add(inode)
	}
	for file := range files {
		f.add(file >> fileShift)
	}
	wanted := func(inode, file uint64) bool { return inodes[inode] || files[file] }
	in.mu.Lock()
	defer in.mu.Unlock()
	if err := in.filter.Put(uint32(0), f[:]); err != nil {
		return nil, err
	}
	found, err := collect(in.holders, 0, wanted)
	if errors.Is(err, unix.E2BIG) { // a process has too many matches or descriptors for one run of the program
		return collect(in.descriptors, 0, wanted)
	}
	return found, err
}

// unfinished is the PID in the record by which the program gives up.
const unfinished = -1

// holders returns the equivalent of
//
//	if (task && task->pid == task->tgid && task->files)
//		for (fd = task->files->fdt->max_fds; fd-- > 0;)
//			if ((file = task->files->fdt->fd[fd]) && (filter has file->f_inode->i_ino || filter has file))
//				write(PID of task, fd, file, file->f_inode->i_ino);
//
// It takes no references. What it reads from a table or a file that is being freed is harmless, and concerns only
// descriptors that have been closed.
func (a *assembler) holders(filter int) asm.Instructions {
	const bits, fd, table = asm.R7, asm.R8, asm.R9 // fd replaces task
	// test jumps to "match" if the filter has R1.
	test := asm.Instructions{
		asm.Mov.Reg(asm.R2, asm.R1), asm.And.Imm(asm.R2, 7), asm.And.Imm(asm.R1, filterBits-1), asm.RSh.Imm(asm.R1, 3),
		asm.Mov.Reg(asm.R3, bits), asm.Add.Reg(asm.R3, asm.R1), asm.LoadMem(asm.R3, asm.R3, 0, asm.Byte),
		asm.RSh.Reg(asm.R3, asm.R2), asm.JSet.Imm(asm.R3, 1, "match"),
	}
	return slices.Concat(a.putPID("bpf_iter__task"), asm.Instructions{
		a.member(asm.R0, task, "task_struct", "files", asm.DWord), asm.JEq.Imm(asm.R0, 0, "skip"),
		a.member(asm.R0, asm.R0, "files_struct", "fdt", asm.DWord),
		a.member(fd, asm.R0, "fdtable", "max_fds", asm.Word), a.member(table, asm.R0, "fdtable", "fd", asm.DWord),
		asm.LoadMapValue(bits, filter, 0),

		mayLoop("next"),
		asm.JEq.Imm(fd, 0, "skip"), asm.Sub.Imm(fd, 1),
		asm.Mov.Reg(asm.R1, fd), asm.LSh.Imm(asm.R1, 3), asm.Add.Reg(asm.R1, table),
	}, a.cast("timespec64"), asm.Instructions{ // any structure that starts with a 64-bit number
		asm.LoadMem(asm.R1, asm.R0, 0, asm.DWord), asm.JEq.Imm(asm.R1, 0, "next"), put(8, asm.R1, asm.DWord),
	}, a.cast("file"), asm.Instructions{
		a.member(asm.R1, asm.R0, "file", "f_inode", asm.DWord), a.member(asm.R1, asm.R1, "inode", "i_ino", asm.DWord),
		put(16, asm.R1, asm.DWord),
	}, test, asm.Instructions{
		asm.LoadMem(asm.R1, asm.RFP, 8-recordSize, asm.DWord), asm.RSh.Imm(asm.R1, fileShift),
	}, test, asm.Instructions{
		asm.Ja.Label("next"),
		put(4, fd, asm.Word).WithSymbol("match"),
	}, a.write("bpf_iter__task"), asm.Instructions{
		asm.Ja.Label("next"),

		asm.Mov.Imm(asm.R0, unfinished).WithSymbol("unfinished"),
		put(0, asm.R0, asm.DWord), put(8, asm.R0, asm.DWord), put(16, asm.R0, asm.DWord),
	})
}

// cast makes R0 a pointer to a structure at the address in R1. The kernel replaces the call by a move.
func (a *assembler) cast(structure string) asm.Instructions {
	return asm.Instructions{asm.Mov.Imm(asm.R2, typeID[*btf.Struct](a, structure)), {
		OpCode: asm.OpCode(asm.JumpClass).SetJumpOp(asm.Call), Src: asm.PseudoKfuncCall,
		Constant: int64(typeID[*btf.Func](a, "bpf_rdonly_cast"))}}
}
