package procfs

import (
	"bytes"
	"context"
	"os"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// A process that another node created here has a PID of that node's window. Its name
// leads to the local process at once, though the kernel may still believe that it leads to the surrogate there: such
// names are settled before they matter. The process itself comes by /proc/self and waits for that;
// for others the role node tells of it (Cluster), or the next listing finds it.

// maxSettled is how many names are remembered as settled; the others are settled again.
const maxSettled = 4096

// place is Table.place, except that a migration overrules the kernel. own is this node's record of that, or nil.
func (t *tree) place(pid id.PID, own *Transit) (q *process, local bool) {
	switch state := own.GetState(); {
	case state == Transit_FROZEN, state == Transit_ARRIVING && t.runs(pid): // the record can lag behind its start
		return nil, true
	case state == Transit_ARRIVING, state == Transit_LEFT && t.foreign(pid):
		return t.table.find(pid), false
	}
	q, local = t.table.place(pid, t.standin)
	return q, local && (t.foreign(pid) || !t.table.inTransit(pid, own) || !t.standin(pid))
}

// surrogateName is Name of package surrogate, and surrogateProgram where package rexec has that.
const (
	surrogateName    = "ssi-surrogate"
	surrogateProgram = keeper.RunDir + "/idle/" + surrogateName
)

// standin reports whether a local process is a placeholder or runs the surrogate program.
func (t *tree) standin(pid id.PID) bool { return isStandIn(t.real, pid) }

// headOf returns the beginning of a file of a process in the plain proc(5), or nil if there is no such process.
func headOf(real *os.File, pid id.PID, name string) []byte {
	head, err := sys.ReadProcess(int(real.Fd()), int(pid), name, make([]byte, 1024))
	if err != nil {
		return nil
	}
	return head
}

func isStandIn(real *os.File, pid id.PID) bool {
	status := headOf(real, pid, "status")
	named := func(name string) bool { return bytes.HasPrefix(status, []byte("Name:\t"+name+"\n")) }
	if !named(surrogateName) {
		return named(proc.StandIn) && bytes.Equal(proc.Field(status, "Uid"), []byte("0\t0\t0\t0"))
	}
	link := func(path string) string {
		to, _ := readLink(int(real.Fd()), path) // else it has ended
		return string(to)
	}
	// Any user can take the name, and in a user namespace the path.
	return link(pidName(pid)+"/exe") == surrogateProgram && link(pidName(pid)+"/ns/user") == link("self/ns/user")
}

// runs reports whether the task of an arriving process is the process, which rexecd no longer traces. Before rexecd
// traces it, the task has one of ssi's programs, but not always the name of a placeholder.
func (t *tree) runs(pid id.PID) bool {
	exe, err := readLink(int(t.real.Fd()), pidName(pid)+"/exe")
	own, _ := readLink(int(t.real.Fd()), "self/exe") // then it matches nothing
	if err != nil || bytes.Equal(exe, own) || bytes.HasPrefix(exe, []byte("/memfd:"+proc.StandIn)) ||
		bytes.HasPrefix(exe, []byte(keeper.RunDir+"/")) {
		return false
	}
	return string(proc.Field(headOf(t.real, pid, "status"), "TracerPid")) == "0"
}

// hasMemory reports whether a statm is that of a process that has not exited.
func hasMemory(statm []byte) bool { return len(statm) > 0 && statm[0] != '0' }

// hasDeparted reports whether the commit has ended the task of a leaving process, or made it a surrogate.
func hasDeparted(real *os.File, tr *Transit) bool {
	if tr.GetProcess() == nil {
		return false
	}
	pid := id.PID(tr.GetPid())
	return hasMemory(tr.GetProcess().GetStatm()) && !hasMemory(headOf(real, pid, "statm")) || isStandIn(real, pid)
}

// tracer returns the thread that traces the local surrogate of a remote process, or 0. It ignores the surrogate
// program, which only rexecd traces.
func (t *tree) tracer(pid id.PID) id.PID {
	if pid.Home() != t.table.itself() {
		return 0
	}
	status, err := t.status(uint32(pid), make([]byte, 1024))
	if err != nil || bytes.HasPrefix(status, []byte("Name:\t"+surrogateName+"\n")) {
		return 0
	}
	tid, _ := pidOf(string(proc.Field(status, "TracerPid")))
	return tid
}

// traces reports whether the caller of r traces the local surrogate of a remote process.
func (t *tree) traces(r *fuse.Request, pid id.PID) bool {
	tid := t.tracer(pid)
	return tid != 0 && t.processOf(uint32(tid)) == t.processOf(r.PID)
}

// foreign reports whether a PID is of another node.
func (t *tree) foreign(pid id.PID) bool {
	self := t.table.itself()
	return self != 0 && pid.Home() != 0 && pid.Home() != self
}

// told notes what the kernel is about to be told of a PID that is there.
func (t *tree) told(pid id.PID, local bool) {
	if !t.foreign(pid) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !local:
		delete(t.settled, pid)
	case len(t.settled) < maxSettled:
		t.settled[pid] = true
	}
}

// unsettle notes that the kernel is about to be told what a listing has of processes elsewhere.
func (t *tree) unsettle(items []item) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.settled) == 0 {
		return
	}
	for _, i := range items {
		if n := split(i.node); n.kind == kindRemote && n.file() == fileDir {
			delete(t.settled, n.pid)
		}
	}
}

// uncertain reports whether the kernel may believe that the name of a local process leads elsewhere.
func (t *tree) uncertain(pid id.PID) bool {
	if !t.foreign(pid) {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.settled[pid]
}

// certain makes the kernel forget the name of a local process. It waits for the lookups that
// are under way, as InvalidateEntry does; those that come later find the local process.
func (t *tree) certain(pid id.PID) {
	_ = t.conn.InvalidateEntry(rootID, pidName(pid))
	t.told(pid, true)
}

// sure calls f, which answers r, once the name of a local process leads to it. r must not be a lookup or a
// listing: the kernel may hold the lock of the directory during those, and certain would wait for it forever.
func (t *tree) sure(r *fuse.Request, pid id.PID, f func()) {
	if !t.uncertain(pid) {
		f()
		return
	}
	t.wait(r, func(context.Context) {
		t.certain(pid)
		f()
	})
}

// settle makes the kernel forget the names of those local processes of which it may believe that they
// live elsewhere, by and by.
func (t *tree) settle(local []id.PID) {
	var names []*process
	for _, pid := range local {
		if t.uncertain(pid) && !t.standin(pid) {
			names = append(names, &process{pid: pid})
		}
	}
	if len(names) > 0 {
		t.forgetNames(names)
	}
}
