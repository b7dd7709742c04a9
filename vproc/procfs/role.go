package procfs

import (
	"bytes"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// isRole tells by the command line and the user of a process whether it is one of the roles of ssi.
// These are in nobody's process space, whatever their PIDs are: one that process 1 of an earlier version
// started anew has a PID of the window, as the threads of all have. The kernel would not even
// protect the role node: a process may always look at itself.
func isRole(uid uint32, cmdline []byte) bool {
	rest, ok := bytes.CutPrefix(cmdline, []byte("ssi\x00"))
	if !ok || uid != 0 {
		return false
	}
	role, args, _ := bytes.Cut(rest, []byte("\x00"))
	if string(role) == "node" || string(role) == "cfs" { // the names of commands, too
		return len(args) == 0
	}
	return slices.Contains(slices.Concat(keeper.LastingRoles(), keeper.PassingRoles()), string(role))
}

// process opens the directory of the process that path begins with, so that what follows is
// done to that one or to none. A role of ssi is not there.
func (f *Fetcher) process(path string) (dir int, rest string, err error) {
	pid, rest, _ := strings.Cut(path, "/")
	dir, err = unix.Openat(int(f.dir.Fd()), pid, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, "", err
	}
	var st unix.Stat_t
	if err = unix.Fstat(dir, &st); err == nil && st.Uid == 0 {
		var b [64]byte
		n, _ := sys.ReadFileAt(dir, []byte("cmdline\x00"), b[:]) // what has none is no role
		if isRole(st.Uid, b[:n]) {
			err = unix.ENOENT
		}
	}
	if err != nil {
		_ = unix.Close(dir)
		return -1, "", err
	}
	return dir, rest, nil
}
