package cfs_test

import (
	"testing"

	"ssi/test/harness"
)

// TestReadMappingLocks: a lock that only a private or read-only mapping holds migrates, or prevents the migration.
func TestReadMappingLocks(t *testing.T) {
	c := harness.StartCFS(t, 2)
	const (
		flock   = `fcntl.flock(f, fcntl.LOCK_EX)`
		ofd     = `fcntl.fcntl(f, fcntl.F_OFD_SETLK, struct.pack("qqqq", fcntl.F_RDLCK, 5, 3, 0))`
		inherit = `os.set_inheritable(f, True); os.system("flock %d" % f)`
		moved   = "^1\nmoved\nlocked\nstatus 0\n$"
		refused = "^1\nmay hold a lock\nlocked\nstatus 0\n$"
		// The child that has taken the lock still has the file open, but not through the open file with the lock.
		byChild = `r, w = os.pipe(); os.fork() or (c.prctl(1, 9), ` + flock + `, os.dup2(os.open("/proc/self/fd/%d" % f, 0), f),
    os.write(w, b"."), c.pause()); os.read(r, 1); os.close(r); os.close(w)`
		library  = flock + `; c.mmap(0, 4096, 5, mmap.MAP_PRIVATE, f, 0)`
		lockedBy = `ssi cfs who $F | grep -q 'by PID'`
	)
	for _, tc := range []struct{ file, before, takes, how, check, want string }{
		{"/srv/a", "", flock, "PRIVATE", lockedBy, moved},
		{"/srv/b", "", ofd, "PRIVATE", lockedBy, refused},
		{"/srv/c", "", ofd, "SHARED", lockedBy, refused},
		{"/srv/d", "", inherit, "SHARED", lockedBy, refused},
		{"/srv/e", "exec 5<$F; flock 5;", "os.close(5)", "PRIVATE", lockedBy, moved}, // the lock is the shell's
		{"/srv/h", "", byChild, "PRIVATE", lockedBy, refused},
		{"/srv/i", "", library, "PRIVATE", lockedBy, "^1\nis not known\nlocked\nstatus 0\n$"},
		{"/run/j", "", byChild, "PRIVATE", "! flock -n $F true", refused},
		{"/run/f", "", flock, "PRIVATE", "! flock -n $F true", refused},
		{"/run/g", "exec 5<$F; flock 5;", "os.close(5)", "PRIVATE", "! flock -n $F true", moved},
	} {
		c.Expect(nil, evaluator+"F="+tc.file+"; echo a >$F; "+tc.before+` evaluate 'f = os.open("`+tc.file+`", 0)
`+tc.takes+`; c.mmap(0, 4096, 1, mmap.MAP_`+tc.how+`, f, 0); os.close(f)'; ask 1
migrate 2 $P 2>&1 | grep -o 'moved\|may hold a lock\|is not known'; `+tc.check+` && echo locked; end`, tc.want)
	}
}
