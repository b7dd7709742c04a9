package inspect

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Uring is what proc_pid_fdinfo(5) omits about an instance of io_uring(7).
type Uring struct {
	Flags      uint32 // of io_uring_setup(2)
	Registered string // one thing that io_uring_register(2) has added, other than files and buffers; or ""
}

// UringThreads is the state that the threads of a process have for all of their rings.
type UringThreads struct {
	// InFlight is the number of their requests that have not ended. If the process is frozen, it is never too low.
	InFlight int64
	// Registered tells that one of them has registered a ring's descriptor, or restrictions for its future rings.
	Registered bool
}

// Urings returns the rings of a process by their descriptors.
func (in *Inspector) Urings(pid int) (map[int]Uring, error) {
	if in.urings < 0 {
		return nil, errors.New("this kernel does not describe its io_uring")
	}
	all := map[int]Uring{}
	err := each(in.urings, sys.Tasks{TID: pid}, func(fdAndFlags, index, clock uint64) bool {
		u := Uring{Flags: uint32(fdAndFlags >> 32)}
		if list := uringSettings(); index < uint64(len(list)) {
			u.Registered = list[index].name
		} else if clock != unix.CLOCK_MONOTONIC {
			u.Registered = "a clock"
		}
		all[int(uint32(fdAndFlags))] = u
		return true
	})
	return all, err
}

// UringThreads adds up the threads of a process.
func (in *Inspector) UringThreads(pid int) (all UringThreads, _ error) {
	if in.uringThreads < 0 {
		return all, nil
	}
	err := each(in.uringThreads, sys.Tasks{PID: pid}, func(spare, references, registered uint64) bool {
		// A thread takes references in bulk, and gives one to each request (io_get_task_refs). The counter omits those
		// that other threads have lately dropped.
		all.InFlight += max(int64(references)-int64(int32(spare)), 0)
		all.Registered = all.Registered || registered != 0
		return true
	})
	return all, err
}

// uringSettings is like socketSettings, for struct io_ring_ctx. No kernel has all of these members.
func uringSettings() []setting {
	const ring, restrictions, program = "io_ring_ctx", "restrictions", "a BPF program"
	member := func(name string, size int32, nested ...field) setting {
		return setting{name: name, size: size, path: [][]field{nested}}
	}
	table := field{"xarray", "xa_head"}
	restricted := func(flag string) setting {
		return member(restrictions, 1, field{ring, restrictions}, field{"io_restriction", flag})
	}
	return []setting{
		member("an eventfd", 8, field{ring, "io_ev_fd"}),
		member("provided buffers", 8, field{ring, "io_bl_xa"}, table),
		member("a personality", 8, field{ring, "personalities"}, table),
		member("limits for its workers", 8, field{ring, "iowq_limits"}),
		member("busy polling", 1, field{ring, "napi_enabled"}), // later kernels show that in fdinfo
		member("a memory region", 8, field{ring, "param_region"}, field{"io_mapped_region", "ptr"}),
		member("a receive queue", 8, field{ring, "zcrx_ctxs"}, table),
		restricted("registered"), restricted("op_registered"), restricted("reg_registered"),
		member(program, 8, field{ring, "bpf_filters"}), member(program, 8, field{ring, "bpf_ops"}),
	}
}

// loadUrings returns -1 for both programs if the kernel has no io_uring, or is older than 6.12.
func (a *assembler) loadUrings() (rings, threads int) {
	if _, err := Offset(a.types, "io_ring_ctx", "clockid"); err != nil {
		return -1, -1
	}
	return a.load("task_file", a.urings()), a.load("task", a.uringThreads())
}

// urings returns the equivalent of
//
//	if (file && the name of its dentry starts with "[io_urin" && (ctx = file->private_data))
//		write(fd, ctx->flags, the index of the first of uringSettings that is in effect or else -1, ctx->clockid);
func (a *assembler) urings() asm.Instructions {
	const of = "bpf_iter__task_file"
	program := slices.Concat(asm.Instructions{
		a.member(object, arguments, of, "file", asm.DWord), asm.JEq.Imm(object, 0, "skip"),
	}, readMember(object, a.offset("file", "f_path")+a.offset("path", "dentry"), 8),
		readMember(asm.R0, a.offset("dentry", "d_name")+a.offset("qstr", "name"), 8), readMember(asm.R0, 0, 8),
		asm.Instructions{
			asm.LoadImm(asm.R1, int64(binary.NativeEndian.Uint64([]byte("[io_urin"))), asm.DWord),
			asm.JNE.Reg(asm.R0, asm.R1, "skip"),
		}, readMember(object, a.offset("file", "private_data"), 8), asm.Instructions{
			asm.JEq.Imm(asm.R0, 0, "skip"), asm.Mov.Reg(object, asm.R0),
			a.member(asm.R0, arguments, of, "fd", asm.Word), put(0, asm.R0, asm.Word),
		}, readMember(object, a.offset("io_ring_ctx", "flags"), 4), asm.Instructions{put(4, asm.R0, asm.Word)},
		readMember(object, a.offset("io_ring_ctx", "clockid"), 4), asm.Instructions{put(16, asm.R0, asm.DWord)})
	for i, s := range uringSettings() {
		program = append(program, a.testSetting(int32(i), s)...)
	}
	return append(program, asm.Mov.Imm(asm.R0, -1), put(8, asm.R0, asm.DWord).WithSymbol("found"))
}

// uringThreads returns the equivalent of
//
//	if (task)
//		write(task->io_uring->cached_refs, task->io_uring->inflight.count,
//			task->io_uring_restrict || one of task->io_uring->registered_rings);
//
// in which the members of a null pointer are 0.
func (a *assembler) uringThreads() asm.Instructions {
	const context, registered, ringSlots = "io_uring_task", asm.R9, 16 // IO_RINGFD_REG_MAX
	program := asm.Instructions{
		a.member(task, arguments, "bpf_iter__task", "task", asm.DWord), asm.JEq.Imm(task, 0, "skip"),
		asm.Mov.Imm(registered, 0), put(0, registered, asm.DWord), put(8, registered, asm.DWord),
	}
	collect := func(from asm.Register, offset int16) {
		program = append(append(program, readMember(from, offset, 8)...), asm.Or.Reg(registered, asm.R0))
	}
	if offset, err := Offset(a.types, "task_struct", "io_uring_restrict"); err == nil { // from Linux 7.0 on
		collect(task, offset)
	}
	program = slices.Concat(program, readMember(task, a.offset("task_struct", "io_uring"), 8), asm.Instructions{
		asm.JEq.Imm(asm.R0, 0, "no context"), asm.Mov.Reg(object, asm.R0),
	}, readMember(object, a.offset(context, "cached_refs"), 4), asm.Instructions{put(0, asm.R0, asm.DWord)},
		readMember(object, a.offset(context, "inflight")+a.offset("percpu_counter", "count"), 8),
		asm.Instructions{put(8, asm.R0, asm.DWord)})
	for i := range int16(ringSlots) {
		collect(object, a.offset(context, "registered_rings")+8*i)
	}
	return append(program, put(16, registered, asm.DWord).WithSymbol("no context"))
}
