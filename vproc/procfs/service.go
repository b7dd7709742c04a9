package procfs

import (
	"strings"

	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// ofServices reports whether a program, by its name in /proc/PID/comm, looks for the services of its own node: it
// would take those of other nodes for them, start none here and end them there. It finds local processes only. (A PID
// that it has from a file needs no care: no other node gives it out.)
func ofServices(comm string) bool {
	switch comm {
	case "start-stop-daem", // the kernel keeps 15 bytes of start-stop-daemon(8)
		"killall5":
		return true
	}
	return false
}

// localOnly reports whether the caller of r is to find the processes of this node only.
func (t *tree) localOnly(r *fuse.Request) bool { return ofServices(t.programOf(r)) }

// programOf returns /proc/PID/comm of the caller of r, or "" if that has ended.
func (t *tree) programOf(r *fuse.Request) string {
	comm, err := sys.ReadProcess(int(t.real.Fd()), int(r.PID), "comm", make([]byte, 32))
	if err != nil {
		return ""
	}
	return strings.TrimSuffix(string(comm), "\n")
}
