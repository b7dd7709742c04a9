package procfs

import (
	"context"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// /proc/locks includes the locks on shared file systems, which the node daemon collects. As in /proc/sysvipc, each
// lookup gets a file of its own: the ID has locksPlace as its node and a serial number as its PID.
const (
	locksName  = "locks"
	locksPlace = id.Node(len(sysvFiles) + 1)
)

// newInfoID returns an ID of kindInfo for a single lookup.
func (t *tree) newInfoID(place id.Node) uint64 {
	return ident{kind: kindInfo, node: place, pid: id.PID(t.sysvSerial.Add(1) % (1 << pidBits))}.number()
}

func (t *tree) locksFile(n uint64, i ident) object {
	o := object{attr: fuse.Attr{Mode: open, Nlink: 1},
		from: &question{node: t.table.itself(), pid: i.pid, path: infoPath + locksName, stranger: true}}
	t.fill(&o, n)
	return o
}

// sharedDescriptors reduces the descriptors of a remote process to those whose links lead to the same file on this
// node. lslocks(8) reports the first descriptor that it cannot stat(2), such as a remote pipe, as the locked file.
func (t *tree) sharedDescriptors(ctx context.Context, r *fuse.Request, i ident, all []item) ([]item, unix.Errno) {
	var shared []item
	for _, fd := range all {
		reply, e := t.ask(ctx, r, &question{node: i.node, pid: i.pid, path: "fd/" + fd.name, what: What_LINK})
		if e != 0 {
			return nil, e
		}
		if mayBeShared(string(reply.GetData())) {
			shared = append(shared, fd)
		}
	}
	return shared, 0
}

func mayBeShared(link string) bool {
	if strings.HasPrefix(link, "/tmp/") && unix.Access(api.SharedTmpMark, unix.F_OK) != nil {
		return false
	}
	for _, own := range []string{"/dev/", "/proc/", "/run/", "/sys/"} {
		if strings.HasPrefix(link, own) && !strings.HasPrefix(link, "/dev/shm/") {
			return false
		}
	}
	return strings.HasPrefix(link, "/") && !strings.HasSuffix(link, " (deleted)")
}
