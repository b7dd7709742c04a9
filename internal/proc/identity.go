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
	var unused uint32
	if _, err := fmt.Sscanf(fmt.Sprintf("%s %s %s %s", Field(status, "Tgid"), Field(status, "Uid"),
		Field(status, "Gid"), Field(status, "CapEff")), "%d %d %d %d %d %d %d %d %d %x", &who.PID,
		&who.UID, &who.EUID, &unused, &unused, &who.GID, &who.EGID, &unused, &unused, &who.Caps); err != nil {
		return who, fmt.Errorf("the status of thread %d: %w", tid, err)
	}
	for text := range strings.FieldsSeq(string(Field(status, "Groups"))) {
		group, _ := strconv.ParseUint(text, 10, 32) // the kernel has written it
		who.Groups = append(who.Groups, uint32(group))
	}
	var theirs, ours unix.Stat_t
	if who.Caps != 0 && (unix.Stat(fmt.Sprintf("/proc/%d/ns/user", tid), &theirs) != nil ||
		unix.Stat("/proc/self/ns/user", &ours) != nil || theirs.Ino != ours.Ino) {
		who.Caps = 0
	}
	return who, nil
}
