package inspect

import (
	"github.com/cilium/ebpf/asm"

	"ssi/internal/sys"
)

// UsesPorts reports whether a thread of a process has access to I/O ports. No other interface of the kernel shows the
// level of iopl(2).
func (in *Inspector) UsesPorts(pid int) (uses bool, _ error) {
	if in.ports < 0 {
		return false, nil
	}
	const allPorts = 3 // the lower levels grant nothing
	err := each(in.ports, sys.Tasks{PID: pid}, func(bitmap, level, _ uint64) bool {
		uses = bitmap != 0 || level == allPorts
		return !uses
	})
	return uses, err
}

// loadPorts loads the equivalent of
//
//	if (task)
//		write(task->thread.io_bitmap != NULL, task->thread.iopl_emul, 0);
//
// It returns -1 if the architecture has no I/O ports.
func (a *assembler) loadPorts() int {
	if _, err := Offset(a.types, "thread_struct", "io_bitmap"); err != nil {
		return -1
	}
	ofThread := func(name string) asm.Instruction {
		return asm.LoadMem(asm.R0, task, a.offset("task_struct", "thread")+a.offset("thread_struct", name), asm.DWord)
	}
	return a.load("task", asm.Instructions{
		a.member(task, arguments, "bpf_iter__task", "task", asm.DWord), asm.JEq.Imm(task, 0, "skip"),
		asm.Mov.Imm(asm.R1, 0), put(16, asm.R1, asm.DWord),
		ofThread("io_bitmap"), asm.JEq.Imm(asm.R0, 0, "no bitmap"), asm.Mov.Imm(asm.R1, 1),
		put(0, asm.R1, asm.DWord).WithSymbol("no bitmap"),
		ofThread("iopl_emul"), put(8, asm.R0, asm.DWord),
	})
}
