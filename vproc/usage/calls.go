package usage

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/proc"
)

// Concerns reports whether a process may have an entry. It takes one system call, which does not wait.
func Concerns(pid int) bool { return unix.Access(here.path(pid), unix.F_OK) == nil }

// Answer serves getrusage(2) and times(2). The kernel does, which is more exact, if it has counted all that is asked.
func Answer(r *call.Request) call.Outcome {
	pid, who := int(r.Caller.PID), int(r.Int(0))
	more, has := Uncounted(pid)
	a, err := countedWith(pid, more)
	var answer any
	var reply call.Reply
	switch {
	case !has || err != nil:
		return call.Outcome{Continue: true}
	case r.Nr == call.Times:
		reply.Ret = a.Elapsed
		answer = [...]int64{int64(a.Own.User / Tick), int64(a.Own.System / Tick), int64(a.Children.User / Tick),
			int64(a.Children.System / Tick)}
	case r.Args[1] != 0 && who == unix.RUSAGE_SELF && more.Own.time() > 0:
		var most int64
		status, _ := proc.File(pid, "status") // else it has ended
		_, _ = fmt.Sscan(string(proc.Field(status, "VmHWM")), &most)
		a.Own.MaxRSS = max(a.Own.MaxRSS, most)
		answer = rusageOf(pid, a.Own, 0)
	case r.Args[1] != 0 && who == unix.RUSAGE_CHILDREN && more.Children.time() > 0:
		answer = rusageOf(pid, a.Children, 1)
	default:
		return call.Outcome{Continue: true}
	}
	reply.Out, _ = binary.Append(nil, binary.NativeEndian, answer) // it has a fixed size
	return call.Outcome{Reply: reply}
}

// rusageOf is u with the page faults on this node: of the process, or with 1 of its children.
func rusageOf(pid int, u Usage, children int) (r unix.Rusage) {
	stat, _ := statOf(pid) // else it has ended
	r.Minflt, r.Majflt = stat[statMinorFaults+children], stat[statMajorFaults+children]
	u.Into(&r)
	return r
}
