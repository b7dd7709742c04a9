package cfs_test

import (
	"testing"

	"ssi/test/harness"
)

// TestMovedEvents: a process reads the same inotify events with and without migrations.
func TestMovedEvents(t *testing.T) {
	c := harness.StartCFS(t, 2)
	const watcher = evaluator + `rm -rf /srv/e; mkdir -p /srv/e/a /srv/e/b /srv/e/gone; cd /srv/e; : >a/f
evaluate 'i = c.inotify_init1(os.O_NONBLOCK)
for name in b"a", b"b", b"a/f", b"gone": c.inotify_add_watch(i, name, 0xfff)
with open("a/f", "r+") as f: f.write("x"); f.seek(0); f.read()
os.chmod("a", 0o700); os.listdir("a"); os.rename("a/f", "b/" + "n" * 255); os.mkdir("a/d"); os.rename("a/d", "a/e")
os.rename("a/e", "e"); os.rename("e", "b/e"); os.rmdir("b/e"); os.rmdir("gone"); os.unlink("b/" + "n" * 255)
for n in range(250): os.symlink("x", "a/%d" % n)
c.inotify_rm_watch(i, 2); c.inotify_add_watch(i, b"a/0", 0x2000fff)
def events():
    os.unlink("a/0"); data, cookies, all = os.read(i, 1 << 20), {0: 0}, []
    while data:
        watch, mask, cookie, size = struct.unpack_from("iIII", data)
        all.append((watch, mask, cookies.setdefault(cookie, len(cookies)), data[16:16 + size])); data = data[16 + size:]
    return len(all), all, c.inotify_add_watch(i, b"b", 1)'; ask 1 >/dev/null
`
	c.Expect(nil, watcher+`ask 'events()' >/run/events; cut -d, -f1 /run/events; end`, `^\(2[789]\d\nstatus 0\n$`)
	const compare = `; ask 'events()' | diff - /run/events; end`
	c.Expect(nil, watcher+`migrate -n 2 $P >/dev/null; for n in 2 1 2; do migrate $n $P >/dev/null; done`+compare, "^status 0\n$")
	c.Expect(nil, watcher+`ssi checkpoint -k $P /run/img; wait 2>/dev/null; run ssi restart /run/img`+compare, "^status 0\n$")
	// The first half of a rename has been read, so the second must keep its cookie.
	c.ExpectStatus(nil, evaluator+`cd /srv; : >old; evaluate 'i = c.inotify_init(); c.inotify_add_watch(i, b".", 0xc0)
os.rename("old", "new"); os.read(i, 32)'; ask 1; migrate 2 $P; ask 'os.read(i, 32)[16:19]'; end`,
		0, "^1\nb'new'\nstatus 0\n$", "there are unread events")
}
