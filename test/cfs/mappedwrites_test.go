package cfs_test

import (
	"testing"

	"ssi/test/harness"
)

// A process that migrates after a store to a mapping has failed gets the error from msync, once.
func TestFailedStoreMigrates(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.AttachDisk(harness.LoopDevice(t, harness.EmptyDisk(t).Path), 2)
	c.MountShared("rw")
	const store = evaluator + `chattr() { onnode -ln 2 sh -c "nsenter -m -t \$(pgrep -P 1 -xf 'ssi cfs') sh -c 'chattr $1 /run/ssi/cfs/*.disk/f'"; }
rm -f /srv/d/f; evaluate 'f = os.open("/srv/d/f", os.O_RDWR | os.O_CREAT); os.write(f, b"old"); os.fsync(f)
m = ctypes.c_void_p(c.mmap(None, 3, 3, mmap.MAP_SHARED, f, 0)); msync = lambda: c.msync(m, 3, 4)'
ask "$setup"; chattr +i; ask 'ctypes.memset(m, 0, 3) and 1'
`
	const seen = "until ! sync /srv/d/f 2>/dev/null; do :; done; chattr -i; " // by another process
	for _, test := range []struct{ name, setup, move, want string }{
		{"stays", "c.close(f)", seen + ":", "-1, 0"},
		{"open", "0", seen + "migrate 3 $P", "-1, 0"},
		{"closed", "c.close(f)", seen + "migrate 3 $P", "-1, 0"},
		{"returns", "c.close(f)", seen + "migrate 3 $P; migrate 2 $P; migrate 1 $P", "-1, 0"},
		{"dry run", "c.close(f)", seen + "migrate --dry-run 3 $P", "-1, 0"},
		{"reported", "c.close(f)", seen + "ask 'msync()'; migrate 3 $P", "0, 0"},
	} {
		c.Subtest(test.name, func(c *harness.Cluster) {
			c.Expect(nil, "setup='"+test.setup+"'; "+store+"{ "+test.move+"; } >/dev/null; ask 'msync(), msync()'; end",
				`^0\n1\n\(`+test.want+`\)\nstatus 0\n$`)
		})
	}
}
