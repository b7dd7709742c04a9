package survival_test

import (
	"maps"
	"slices"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestIODFileChanges checks that changes in /dev/shm take effect once while iod is killed, on the caller's node and on
// the file's home node.
func TestIODFileChanges(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	const appends = `text = b"%8d" % n * (1 + n % 3 * 2000)
    for flags, fd in (0, log), (os.RWF_APPEND, plain): assert os.pwritev(fd, [text], 0, flags) == len(text)
    assert os.pread(plain, 1 << 20, 4096) == 2 * text, "appended data"
    os.ftruncate(plain, 4096)`
	steps := map[string]string{
		"append": appends,
		"mapped": appends,
		"names": `os.link(a, a + "1"), os.rename(a + "1", a + "2"), os.unlink(a + "2")
    assert call("renameat2", -100, a.encode(), -100, (a + ".b").encode(), 2) == 0
    assert os.stat(a).st_size == (4096, 0)[n % 2], "exchanged names"`,
		"replace": `open(a + "1", "x").close(), os.link(a, a + "2")
    os.rename(a + "12"[n % 2], a + "21"[n % 2]), os.unlink(a + "21"[n % 2])
    assert not os.path.exists(a + "1") and not os.path.exists(a + "2"), "a name is left"`,
		"tree": `os.mkdir(a + "d", 0o750), os.symlink("x", a + "d/l"), os.mkfifo(a + "d/p")
    assert os.stat(a + "d").st_mode & 0o777 == 0o750, "mode"
    os.unlink(a + "d/l"), os.unlink(a + "d/p"), os.rmdir(a + "d")`,
		"subtree": `d = a + ".dir/d"; os.mkdir(d, 0o750), os.symlink("x", d + "/l"), open(d + "/f", "x").close()
    assert os.stat(d).st_mode & 0o777 == 0o750, "mode"
    os.rename(d, d + "2"), os.rename(d + "2/l", d + "2/f"), os.unlink(d + "2/f"), os.rmdir(d + "2")`,
		"xattr": `os.setxattr(plain, "user.a", b"x", os.XATTR_CREATE), os.removexattr(plain, "user.a")`,
	}
	nodes := []id.Node{1, 2}
	for _, n := range nodes {
		for name, step := range steps {
			path := "/dev/shm/" + name + n.String()
			c.Script(1, "truncate -s 4096 "+path+"; touch "+path+".b; mkdir "+path+".dir")
			c.StartJob(n, name, ipcScript(`import mmap
a = "`+path+`"
log, plain = os.open(a, os.O_WRONLY | os.O_APPEND), os.open(a, os.O_RDWR)
if "mapped" in a: mapping = mmap.mmap(plain, 0)
def step(n):
    `+step+repeatStep)+" "+name+" || echo failed")
		}
	}
	killUnderLoad(c, nodes, slices.Collect(maps.Keys(steps)), slices.Repeat(nodes, harness.Rounds(2, 8))...)
}
