package proc

import (
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// IdentityOf is the process of a thread, and its rights. Capabilities in another user namespace are none.
func IdentityOf(tid int) (who sys.Identity, err error) {
	status, err := File(tid, "status")
	if err != nil {
		return who, err
	}
	pid, users, groups := numbers(status, "Tgid"), numbers(status, "Uid"), numbers(status, "Gid")
	who.Caps, err = strconv.ParseUint(string(Field(status, "CapEff")), 16, 64)
	if err != nil || len(pid) < 1 || len(users) < 2 || len(groups) < 2 {
		return sys.Identity{}, fmt.Errorf("the status of thread %d is incomplete", tid)
	}
	who.PID, who.UID, who.EUID, who.GID, who.EGID = int(pid[0]), users[0], users[1], groups[0], groups[1]
	who.Groups = numbers(status, "Groups")
	if who.Caps != 0 {
		theirs, err1 := namespace(strconv.Itoa(tid), "user")
		ours, err2 := namespace("self", "user")
		if err1 != nil || err2 != nil || theirs != ours {
			who.Caps = 0
		}
	}
	return who, nil
}

// numbers returns the decimal numbers with which a field of proc_pid_status(5) begins.
func numbers(status []byte, name string) (all []uint32) {
	for text := range strings.FieldsSeq(string(Field(status, name))) {
		n, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			break
		}
		all = append(all, uint32(n))
	}
	return all
}

// namespace returns the inode number of a process's namespace. It reads the link, because following that allocates an
// inode.
func namespace(process, kind string) (uint64, error) {
	var link [48]byte
	n, err := unix.Readlink("/proc/"+process+"/ns/"+kind, link[:])
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(strings.TrimSuffix(strings.TrimPrefix(string(link[:n]), kind+":["), "]"), 10, 64)
}
