package inspect

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// flagNames has the names in proc_pid_smaps(5) of the lower bits of vm_flags (include/linux/mm.h). It omits the bits
// whose meaning depends on the architecture, the configuration or the version.
var flagNames = [...]string{
	"rd", "wr", "ex", "sh", "mr", "mw", "me", "ms", "gd", "um", "pf", "", "uw", "lo", "io", "sr",
	"rr", "dc", "de", "lf", "ac", "nr", "ht", "", "", "wf", "dd", "sd", "mm", "hg", "nh", "mg",
}

// Mapping is a region of a process's memory.
type Mapping struct {
	Start, End uint64
	// Private is false if the process cannot have pages of its own there, because it has never written to it.
	Private bool
	// HasPolicy reports whether it has a NUMA policy.
	HasPolicy bool
	// MayBeLocked is false if the kernel has no lock on its file.
	MayBeLocked bool
	// MayShareTables is false if only the threads of the process use its address space, descriptor table and
	// working directory. It is no property of the mapping, but asking for it separately would take longer.
	MayShareTables bool

	flags uint64
}

// Flags returns the VmFlags of proc_pid_smaps(5). ok is false if only that file can tell them, or if the mapping has a
// protection key.
func (m Mapping) Flags() (names []string, ok bool) {
	names = make([]string, 0, 8)
	for bit, name := range flagNames {
		if m.flags>>bit&1 == 0 {
			continue
		} else if name == "" {
			return nil, false
		}
		names = append(names, name)
	}
	return names, m.flags>>len(flagNames) == 0
}

// eachMapping is each for a program whose records begin with the addresses of a mapping. If the output needs several
// reads, the kernel never reports its end, but repeats the last part (task_vma_seq_stop in kernel/bpf/task_iter.c).
func eachMapping(program, pid int, take func(start, end, value uint64)) error {
	const tags = 1<<12 - 1
	var lastStart, lastEnd uint64
	return each(program, sys.Tasks{TID: pid}, func(start, end, value uint64) bool {
		if end&^tags < lastEnd || end&^tags == lastEnd && start&^tags == lastStart {
			return false
		}
		lastStart, lastEnd = start&^tags, end&^tags
		take(start, end, value)
		return true
	})
}

// Mappings returns those of a process in ascending order, without [vsyscall].
func (in *Inspector) Mappings(pid int) (all []Mapping, err error) {
	err = eachMapping(in.mappings, pid, func(start, end, flags uint64) {
		all = append(all, Mapping{Start: start &^ 3, End: end &^ 3, Private: start&1 != 0, HasPolicy: end&1 != 0,
			MayBeLocked: start&2 != 0, MayShareTables: end&2 != 0, flags: flags})
	})
	return all, err
}

// mappings returns the equivalent of
//
//	locked = vma->vm_file && vma->vm_file->f_inode->i_flctx;
//	if (vma && task)
//		write(vma->vm_start | !!vma->anon_vma | locked << 1, vma->vm_end | !!vma->vm_policy | shares << 1,
//			vma->vm_flags);
func (a *assembler) mappings() asm.Instructions {
	const of = "vm_area_struct"
	policy := asm.Mov.Imm(asm.R1, 0)
	if offset, err := Offset(a.types, of, "vm_policy"); err == nil { // it needs CONFIG_NUMA
		policy = asm.LoadMem(asm.R1, object, offset, asm.DWord)
	}
	return slices.Concat(asm.Instructions{
		a.member(object, arguments, "bpf_iter__task_vma", "vma", asm.DWord), asm.JEq.Imm(object, 0, "skip"),
		a.member(task, arguments, "bpf_iter__task_vma", "task", asm.DWord), asm.JEq.Imm(task, 0, "skip"),
		a.member(asm.R0, object, of, "vm_start", asm.DWord),
		a.member(asm.R1, object, of, "anon_vma", asm.DWord), asm.JEq.Imm(asm.R1, 0, "unwritten"),
		asm.Or.Imm(asm.R0, 1),
		a.member(asm.R1, object, of, "vm_file", asm.DWord).WithSymbol("unwritten"), asm.JEq.Imm(asm.R1, 0, "unlocked"),
		a.member(asm.R1, asm.R1, "file", "f_inode", asm.DWord),
		a.member(asm.R1, asm.R1, "inode", "i_flctx", asm.DWord), asm.JEq.Imm(asm.R1, 0, "unlocked"),
		asm.Or.Imm(asm.R0, 2),
		put(0, asm.R0, asm.DWord).WithSymbol("unlocked"),
		a.member(asm.R0, object, of, "vm_flags", asm.DWord), put(16, asm.R0, asm.DWord),
		a.member(asm.R0, object, of, "vm_end", asm.DWord),
		policy, asm.JEq.Imm(asm.R1, 0, "tables"), asm.Or.Imm(asm.R0, 1),
	}, a.sharesTables(), asm.Instructions{put(8, asm.R0, asm.DWord).WithSymbol("alone")})
}

// sharesTables begins at "tables", and either sets bit 1 of R0 or jumps to "alone". The iterator itself is one user of
// the address space.
//
//	n = task->signal->nr_threads;
//	shares = task->files->count > n || task->fs->users > n || task->mm->mm_users > n + 1;
func (a *assembler) sharesTables() asm.Instructions {
	const of = "task_struct"
	return asm.Instructions{
		a.member(asm.R2, task, of, "signal", asm.DWord).WithSymbol("tables"),
		a.member(asm.R2, asm.R2, "signal_struct", "nr_threads", asm.Word),
		a.member(asm.R1, task, of, "files", asm.DWord), a.member(asm.R1, asm.R1, "files_struct", "count", asm.Word),
		asm.JGT.Reg(asm.R1, asm.R2, "shares"),
		a.member(asm.R1, task, of, "fs", asm.DWord), a.member(asm.R1, asm.R1, "fs_struct", "users", asm.Word),
		asm.JGT.Reg(asm.R1, asm.R2, "shares"),
		a.member(asm.R1, task, of, "mm", asm.DWord), a.member(asm.R1, asm.R1, "mm_struct", "mm_users", asm.Word),
		asm.Add.Imm(asm.R2, 1), asm.JLE.Reg(asm.R1, asm.R2, "alone"),
		asm.Or.Imm(asm.R0, 2).WithSymbol("shares"),
	}
}

// MappedFiles returns the Descriptor.File of each mapping of a file, by the mapping's start.
func (in *Inspector) MappedFiles(pid int) (map[uint64]uint64, error) {
	files := map[uint64]uint64{}
	return files, eachMapping(in.mappedFiles, pid, func(start, _, file uint64) { files[start] = file })
}

// mappedFiles returns the equivalent of
//
//	if (vma && vma->vm_file)
//		write(vma->vm_start, vma->vm_end, vma->vm_file);
func (a *assembler) mappedFiles() asm.Instructions {
	const of = "vm_area_struct"
	return asm.Instructions{
		a.member(object, arguments, "bpf_iter__task_vma", "vma", asm.DWord), asm.JEq.Imm(object, 0, "skip"),
		a.member(asm.R0, object, of, "vm_start", asm.DWord), put(0, asm.R0, asm.DWord),
		a.member(asm.R0, object, of, "vm_end", asm.DWord), put(8, asm.R0, asm.DWord),
		a.member(asm.R0, object, of, "vm_file", asm.DWord), asm.JEq.Imm(asm.R0, 0, "skip"),
		put(16, asm.R0, asm.DWord),
	}
}

// checkFlags compares flagNames with proc(5), for a page with each kind of advice. The numbers of the bits are not a
// promised interface of the kernel.
func (in *Inspector) checkFlags() error {
	advice := []int{unix.MADV_DONTFORK, unix.MADV_WIPEONFORK, unix.MADV_DONTDUMP, unix.MADV_HUGEPAGE,
		unix.MADV_NOHUGEPAGE, unix.MADV_MERGEABLE, unix.MADV_SEQUENTIAL, unix.MADV_RANDOM}
	size := os.Getpagesize()
	pages, err := unix.Mmap(-1, 0, (len(advice)+1)*size, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	defer func() { _ = unix.Munmap(pages) }()
	_ = unix.Mlock(pages[len(advice)*size:]) // these calls may be unavailable; the rest is compared
	for i, a := range advice {
		_ = unix.Madvise(pages[i*size:][:size], a)
	}
	smaps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		return err
	}
	all, err := in.Mappings(os.Getpid())
	if err != nil {
		return err
	}
	for i := range len(advice) + 1 {
		at := uint64(reflect.ValueOf(pages).Pointer()) + uint64(i*size)
		j := slices.IndexFunc(all, func(m Mapping) bool { return m.Start <= at && at < m.End })
		if j < 0 {
			return fmt.Errorf("the BPF iterator omits the mapping at %#x", at)
		}
		_, entry, found := strings.Cut(string(smaps), fmt.Sprintf("\n%08x-%08x ", all[j].Start, all[j].End))
		_, entry, _ = strings.Cut(entry, "VmFlags:")
		want, _, _ := strings.Cut(entry, "\n")
		// A page without its advice can merge with memory that another thread has just mapped.
		if got, ok := all[j].Flags(); ok && found && !slices.Equal(got, strings.Fields(want)) {
			return fmt.Errorf("this kernel numbers the flags of mappings differently: %v are%s", got, want)
		}
	}
	return nil
}
