package sys

import (
	"cmp"
	"os"
	"reflect"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ForkRescuer is like StartRescuer, but costs a fork(2). The process shares no memory and has no command line, so
// neither the out-of-memory killer (__oom_kill_process in mm/oom_kill.c) nor pkill -f ends it together with this one.
func ForkRescuer(file *os.File, offset int) (*Rescuer, error) { return newRescuer(file, offset, true) }

// addFork makes a job fork, and continue only in the child, which unmaps the memory that it does not need. The job's
// first process still shares the memory, because only such a child inherits no rseq(2) area from the C library.
func (r *Rescuer) addFork(j *job) {
	const (
		vdsoKey = 33      // AT_SYSINFO_EHDR
		nearby  = 1 << 20 // covers the vDSO with its data, which may be sealed
		code    = 64 << 20
		top     = 1<<47 - 1<<16
	)
	type span struct{ start, size uint64 }
	const maxSpans = 6
	ops := make([]op, 0, 1+maxSpans+len(j.ops))
	needed := []span{
		{max(uint64(reflect.ValueOf(deputyClone).Pointer()), code) - code, 2 * code},
		{address(r), uint64(unsafe.Sizeof(*r))},
		{address(&j.rets[0]), uint64(8 * len(j.rets))},
		{address(unsafe.SliceData(ops)), uint64(cap(ops)) * uint64(unsafe.Sizeof(op{}))},
		{top, 0},
	}
	vector, _ := unix.Auxv() // without it, munmap fails only for a sealed vDSO
	if i := slices.IndexFunc(vector, func(entry [2]uintptr) bool { return entry[0] == vdsoKey }); i >= 0 {
		needed = append(needed, span{uint64(vector[i][1]) - nearby, nearby + 4*uffdPage})
	}
	slices.SortFunc(needed, func(a, b span) int { return cmp.Compare(a.start, b.start) })

	r.fork = cloneArgs{flags: j.clone.flags&^unix.CLONE_VM | unix.CLONE_PARENT, pidfd: j.clone.pidfd}
	j.clone.flags &^= unix.CLONE_PIDFD
	ops = append(ops, op{nr: unix.SYS_CLONE3, args: [6]uint64{address(&r.fork), uint64(unsafe.Sizeof(r.fork))},
		ret: &r.forked, must: 1})
	from, within := uint64(0), uint64(os.Getpagesize()-1)
	for _, s := range needed {
		if to := s.start &^ within; to > from {
			ops = append(ops, op{nr: unix.SYS_MUNMAP, args: [6]uint64{from, to - from}, ret: &j.rets[0]})
		}
		from = max(from, (s.start+s.size+within)&^within)
	}
	j.ops = append(ops, j.ops...)
	j.ops[0].repeat = -uint64(len(j.ops) - 1) // the parent skips the rest
}
