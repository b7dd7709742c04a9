package inspect

import (
	"cmp"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Descriptor is a file descriptor of a process.
type Descriptor struct {
	PID, FD int32
	// File is equal for descriptors of one open file description, while that exists. It is a kernel address, and must
	// not be shown to users.
	File uint64
}

// Descriptors returns those of a process, or with 0 those of all processes in the caller's PID namespace, by the inode
// number in proc_pid_fdinfo(5). Like /proc/PID/fd, it covers only main threads.
func (in *Inspector) Descriptors(pid int) (map[uint64][]Descriptor, error) {
	return collect(in.descriptors, pid, func(_, _ uint64) bool { return true })
}

func collect(program, pid int, wanted func(inode, file uint64) bool) (map[uint64][]Descriptor, error) {
	found := map[uint64][]Descriptor{}
	var incomplete error
	err := each(program, sys.Tasks{TID: pid}, func(ids, file, inode uint64) bool {
		if pid := int32(ids); pid == unfinished {
			incomplete = unix.E2BIG
		} else if pid != 0 && wanted(inode, file) { // 0: it has just been reaped
			found[inode] = append(found[inode], Descriptor{pid, int32(ids >> 32), file})
		}
		return true
	})
	return found, cmp.Or(err, incomplete)
}

// putPID sets task from the arguments, which have the type of. It jumps to "skip" unless that is a main thread, and
// starts the record with task->thread_pid->numbers[current->thread_pid->level].nr.
func (a *assembler) putPID(of string) asm.Instructions {
	const maxLevel, upidSize = 63, 16 // of PID namespaces; struct upid is an int and a pointer
	return asm.Instructions{
		a.member(task, arguments, of, "task", asm.DWord), asm.JEq.Imm(task, 0, "skip"),
		a.member(asm.R0, task, "task_struct", "pid", asm.Word),
		a.member(asm.R1, task, "task_struct", "tgid", asm.Word), asm.JNE.Reg(asm.R0, asm.R1, "skip"),

		asm.FnGetCurrentTaskBtf.Call(), a.member(asm.R0, asm.R0, "task_struct", "thread_pid", asm.DWord),
		a.member(asm.R0, asm.R0, "pid", "level", asm.Word),
		asm.And.Imm(asm.R0, maxLevel), asm.Mul.Imm(asm.R0, upidSize),
		a.member(asm.R3, task, "task_struct", "thread_pid", asm.DWord), asm.Add.Reg(asm.R3, asm.R0),
		asm.Add.Imm(asm.R3, int32(a.offset("pid", "numbers")+a.offset("upid", "nr"))),
		asm.Mov.Reg(asm.R1, asm.RFP), asm.Add.Imm(asm.R1, -recordSize), asm.Mov.Imm(asm.R2, 4),
		asm.FnProbeReadKernel.Call(),
	}
}

// descriptors returns the equivalent of
//
//	if (task && task->pid == task->tgid && file)
//		write(PID of task, fd, file, file->f_inode->i_ino);
func (a *assembler) descriptors() asm.Instructions {
	const of = "bpf_iter__task_file"
	return append(a.putPID(of),
		a.member(object, arguments, of, "file", asm.DWord), asm.JEq.Imm(object, 0, "skip"),
		a.member(asm.R0, arguments, of, "fd", asm.Word), put(4, asm.R0, asm.Word),
		put(8, object, asm.DWord),
		a.member(asm.R0, object, "file", "f_inode", asm.DWord), a.member(asm.R0, asm.R0, "inode", "i_ino", asm.DWord),
		put(16, asm.R0, asm.DWord),
	)
}
