package procfs

import (
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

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
		if keeper.IsRole(st.Uid, b[:n]) {
			err = unix.ENOENT
		}
	}
	if err != nil {
		_ = unix.Close(dir)
		return -1, "", err
	}
	return dir, rest, nil
}
