package procfs

import (
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
)

// /proc/sysvipc has the objects of all nodes. Its files are made as those of /proc/cluster are, with SysV before their
// names.
const (
	sysvName = "sysvipc"
	SysV     = sysvName + "/"
)

var sysvFiles = [...]string{"msg", "sem", "shm"}

// sysvChild is child for /proc/sysvipc. Each lookup gets a file of its own: what a program has just made is in it. Its
// ID has the place in sysvFiles, from 1, as its node, and a serial number as its PID.
func (t *tree) sysvChild(name string) (uint64, bool) {
	place := slices.Index(sysvFiles[:], name)
	serial := id.PID(t.sysvSerial.Add(1) % (1 << pidBits))
	return ident{kind: kindInfo, node: id.Node(place + 1), pid: serial}.number(), place >= 0
}

// sysvFile is object for these.
func (t *tree) sysvFile(n uint64, i ident) (object, bool) {
	if int(i.node) > len(sysvFiles) {
		return object{}, false
	}
	o := object{attr: fuse.Attr{Mode: open, Nlink: 1}, from: &question{node: t.table.itself(), pid: i.pid,
		path: infoPath + SysV + sysvFiles[i.node-1], stranger: true}}
	t.fill(&o, n)
	return o, true
}

// sharesIPC reports whether a thread is in the node's IPC namespace. For others the name leads to what their kernel
// says, so it is looked up each time.
func (t *tree) sharesIPC(tid uint32) bool {
	var own, theirs unix.Stat_t
	return unix.Fstatat(int(t.real.Fd()), "self/ns/ipc", &own, 0) == nil &&
		unix.Fstatat(int(t.real.Fd()), strconv.Itoa(int(tid))+"/ns/ipc", &theirs, 0) == nil && own.Ino == theirs.Ino
}
