package gate

import (
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// Effective is a cheaper Caller. It sets only Node, PID, TID, EUID and EGID, and so omits the supplementary groups and
// capabilities. If ok is false, Caller must decide.
func (c *Call) Effective() (who call.Caller, ok bool) {
	d := c.desk
	d.knowing.Lock()
	who, ok = d.known.effective(uint32(c.TID), d.ipcNS)
	d.knowing.Unlock()
	return who, ok && !d.ids.inLandlock(c.TID) && !d.ids.hasLabel(c.TID) && c.Waits()
}

// effective returns the effective IDs of a thread that is in this process's PID namespace and in the IPC namespace ns.
// Only what cannot change is remembered.
func (k *known) effective(tid uint32, ns string) (call.Caller, bool) {
	p := &k.last[tid%keptCallers]
	for again := false; ; again = true {
		if p.tid == tid && p.files.open() && p.pid != 0 && !p.nested {
			// The directory belongs to the effective IDs even if the thread is not dumpable (task_dump_owner in
			// fs/proc/base.c). It belongs to root once the thread has ended, but then the link cannot be read.
			var st unix.Stat_t
			if unix.Fstat(p.files.dir, &st) == nil && linksTo(p.files.ipcNS, ns) {
				return call.Caller{Node: k.ids.node, PID: p.pid, TID: int32(tid), EUID: st.Uid, EGID: st.Gid}, true
			}
		}
		if again {
			return call.Caller{}, false
		}
		if nested, err := k.nested(tid); err != nil || nested || k.process(tid) == 0 {
			return call.Caller{}, false
		}
	}
}

// inIPCNamespace reports whether thread tid, of which the identity was asked just before, is in the IPC namespace ns.
func (k *known) inIPCNamespace(tid uint32, ns string) bool {
	if p := &k.last[tid%keptCallers]; p.tid == tid && p.files.open() {
		return linksTo(p.files.ipcNS, ns)
	}
	link, err := readLink(k.ids.dir, strconv.FormatUint(uint64(tid), 10)+"/ns/ipc")
	return err == nil && link == ns
}

// readLink reads a link to a namespace. That is cheaper than following it, which allocates an inode.
func readLink(dir int, path string) (string, error) {
	var link [32]byte
	n, err := unix.Readlinkat(dir, path, link[:])
	return string(link[:max(n, 0)]), err
}

// linksTo reports whether the link that is open as fd names a namespace.
func linksTo(fd int, ns string) bool {
	link, err := readLink(fd, "")
	return err == nil && link == ns
}
