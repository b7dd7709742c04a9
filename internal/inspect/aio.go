package inspect

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// AIOContext is a context of io_setup(2). No other interface of the kernel shows its requests.
type AIOContext struct {
	Capacity uint32 // the argument of io_setup
	// InFlight is the number of requests that have no event yet. If the process is frozen, it is never too low.
	InFlight int64
}

// AIOContexts returns those of a process by their IDs, which are the addresses of their rings. The first call loads a
// program.
func (in *Inspector) AIOContexts(pid int) (map[uint64]AIOContext, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.aio == nil {
		program, err := loadAIO()
		if err != nil {
			return nil, err
		}
		in.aio = program
	}
	return aioContexts(int(in.aio.Fd()), pid)
}

func aioContexts(program, pid int) (map[uint64]AIOContext, error) {
	all := map[uint64]AIOContext{}
	err := each(program, sys.Tasks{TID: pid}, func(id, capacity, references uint64) bool {
		all[id] = AIOContext{uint32(capacity), int64(references) - 1} // ioctx_alloc in fs/aio.c takes one
		return true
	})
	if _, incomplete := all[0]; incomplete {
		err = unix.E2BIG
	}
	return all, err
}

func loadAIO() (*os.File, error) {
	types, err := btf.LoadKernelSpec()
	if err != nil {
		return nil, fmt.Errorf("read the kernel's types: %w", err)
	}
	perCPU, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.PerCPUArray, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		return nil, err
	}
	defer func() { _ = perCPU.Close() }() // the program keeps it
	a := &assembler{types: types}
	program := a.load("task", a.aioContexts(perCPU.FD()))
	if a.err != nil {
		return nil, a.err
	} else if err := checkAIO(program); err != nil {
		_ = unix.Close(program)
		return nil, err
	}
	return os.NewFile(uintptr(program), "iterator"), nil
}

// checkAIO tries the program on a new context, because the kernel promises nothing about its reference counts.
func checkAIO(program int) error {
	const capacity = 3
	id, err := sys.NewAIOContext(capacity)
	if err != nil {
		return err
	}
	defer id.Destroy()
	all, err := aioContexts(program, os.Getpid())
	if err != nil || all[uint64(id)] != (AIOContext{Capacity: capacity}) {
		return cmp.Or(err, errors.New("this kernel counts AIO requests differently"))
	}
	return nil
}

// aioContexts returns the equivalent of
//
//	if (task && (table = task->mm->ioctx_table))
//		for (i = table->nr; i-- > 0;)
//			if ((ctx = table->table[i]))
//				write(ctx->user_id, ctx->max_reqs, sum of the per-CPU counters of ctx->reqs);
//
// A CPU's copy of any per-CPU variable is at the same distance from the variable's address. The program learns that
// distance from the element of a per-CPU array, because most kernels have no symbol for __per_cpu_offset.
func (a *assembler) aioContexts(perCPU int) asm.Instructions {
	const index, table, cpu = asm.R7, asm.R8, asm.R9
	const sum, word, spill, base, counter = 16 - recordSize, -32, -40, -48, -56 // on the stack
	get := func(to asm.Register, slot int16) asm.Instruction { return asm.LoadMem(to, asm.RFP, slot, asm.DWord) }
	set := func(slot int16) asm.Instruction { return asm.StoreMem(asm.RFP, slot, asm.R0, asm.DWord) }
	// read sets R0 to the word at an offset from an address.
	read := func(from asm.Register, offset int16) asm.Instructions {
		return asm.Instructions{
			asm.Mov.Reg(asm.R3, from), asm.Add.Imm(asm.R3, int32(offset)),
			asm.Mov.Reg(asm.R1, asm.RFP), asm.Add.Imm(asm.R1, word), asm.Mov.Imm(asm.R2, 8),
			asm.FnProbeReadKernel.Call(), get(asm.R0, word),
		}
	}
	// number turns the pointer in R0 into a number, on which the verifier permits arithmetic.
	number := append(asm.Instructions{set(spill)}, read(asm.RFP, spill)...)
	const context = cpu // until the inner loop
	return slices.Concat(asm.Instructions{
		a.member(asm.R0, arguments, "bpf_iter__task", "task", asm.DWord), asm.JEq.Imm(asm.R0, 0, "skip"),
		a.member(asm.R0, asm.R0, "task_struct", "mm", asm.DWord),
	}, read(asm.R0, a.offset("mm_struct", "ioctx_table")), asm.Instructions{
		asm.JEq.Imm(asm.R0, 0, "skip"), asm.Mov.Reg(table, asm.R0),
	}, read(table, a.offset("kioctx_table", "nr")), asm.Instructions{
		asm.Mov.Reg32(index, asm.R0), asm.LoadMapPtr(asm.R0, perCPU),
	}, number, read(asm.R0, a.offset("bpf_array", "pptrs")), asm.Instructions{
		set(base),

		mayLoop("next context"), asm.JEq.Imm(index, 0, "skip"), asm.Sub.Imm(index, 1),
		asm.Mov.Reg(asm.R0, index), asm.LSh.Imm(asm.R0, 3), asm.Add.Reg(asm.R0, table),
	}, read(asm.R0, a.offset("kioctx_table", "table")), asm.Instructions{
		asm.JEq.Imm(asm.R0, 0, "next context"), asm.Mov.Reg(context, asm.R0),
	}, read(context, a.offset("kioctx", "user_id")), asm.Instructions{put(0, asm.R0, asm.DWord)},
		read(context, a.offset("kioctx", "max_reqs")), asm.Instructions{put(8, asm.R0, asm.DWord)},
		read(context, a.offset("kioctx", "reqs")+a.offset("percpu_ref", "percpu_count_ptr")), asm.Instructions{
			get(asm.R1, base), asm.Sub.Reg(asm.R0, asm.R1), set(counter),
			asm.Mov.Imm(asm.R0, 0), set(sum), asm.Mov.Imm(cpu, 0),

			mayLoop("next CPU"), asm.Mov.Imm(asm.R0, 0), set(word),
			asm.LoadMapPtr(asm.R1, perCPU), asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, word),
			asm.Mov.Reg(asm.R3, cpu), asm.FnMapLookupPercpuElem.Call(), asm.JEq.Imm(asm.R0, 0, "summed"),
		}, number, asm.Instructions{
			get(asm.R1, counter), asm.Add.Reg(asm.R0, asm.R1),
		}, read(asm.R0, 0), asm.Instructions{
			get(asm.R1, sum), asm.Add.Reg(asm.R0, asm.R1), set(sum), asm.Add.Imm(cpu, 1), asm.Ja.Label("next CPU"),

			asm.Mov.Imm(asm.R0, 0).WithSymbol("summed"),
		}, a.write("bpf_iter__task"), asm.Instructions{
			asm.Ja.Label("next context"),

			asm.Mov.Imm(asm.R0, 0).WithSymbol("unfinished"),
			put(0, asm.R0, asm.DWord), put(8, asm.R0, asm.DWord), put(16, asm.R0, asm.DWord),
		})
}
