package ipc_test

import "ssi/test/harness"

// A name is never both shared and node-local for user programs.
func shmNameConflicts(c *harness.Cluster) {
	defer c.Script(1, "for n in 1 2; do onnode $n localview sh -c 'rm -rf /dev/shm/*'; done")
	c.Expect(nil, `f=/dev/shm/late; onnode 2 sh -c "echo shared >$f"; localview sh -c "echo own >$f"
cat $f 2>&1; localview cat $f; onnode 3 cat $f; onnode 3 rm $f; cat $f`, "not unique.*\nown\nshared\nown\n$")
	c.Expect(nil, `cd /dev/shm; localview touch /dev/shm/early; test -e early
onnode 2 sh -c 'touch early; : >new; ln new early; mv new early' 2>&1 | grep -c 'not unique'`, "^3\n$")
	c.Expect(nil, `cd /dev/shm; localview touch relative; localview /bin/pwd; onnode 2 test -e relative || echo local`,
		"^/dev/shm\nlocal\n$")
}

// A watcher that has a file open, as tail -f does, learns of appends on other nodes.
func shmWatchedAppends(c *harness.Cluster) {
	defer c.Script(1, "rm /dev/shm/log")
	c.Expect(nil, `cd /dev/shm; : >log; for n in 1 2; do onnode $n /usr/bin/python3 -Sc 'import ctypes, os, select
libc, f = ctypes.CDLL(None), open("log"); w = libc.inotify_init(); libc.inotify_add_watch(w, b"log", 2)
os.system("onnode 3 sh -c \"echo >>log; echo >>log; touch -d @7 log\"")
print(len(select.select([w], [], [], 5)[0]), os.stat("log").st_mtime)'; done`, "^1 7.0\n1 7.0\n$")
}

// The events for watchers never set a node's cached size back, which would make copy_file_range(2) stop early.
func shmSizeDuringEvents(c *harness.Cluster) {
	c.Expect(nil, `cd /dev/shm; : >log; onnode 2 /usr/bin/python3 -Sc 'import os, subprocess
f, to = os.open("log", os.O_RDONLY), os.open(".", os.O_TMPFILE | os.O_RDWR)
p = subprocess.Popen(["onnode", "1", "sh", "-c", "while read x; do echo >>log; echo; done"], 0, stdin=-1, stdout=-1)
print(sum(p.stdin.write(b"\n") and p.stdout.read(1) and os.copy_file_range(f, to, 1) for _ in range(500)))
p.communicate()'; rm log`, "^500\n$")
}

// A name that all nodes replace at once is never missing, and ends as one file.
func shmRacingRenames(c *harness.Cluster) {
	defer c.Script(1, "onall localview sh -c 'rm -f /dev/shm/*'")
	c.Expect(nil, `cd /dev/shm; echo >f
for n in 1 2 3; do onnode $n /usr/bin/python3 -S /srv/shmrename.py f 2>&1 & done; wait
for n in 1 2 3; do onnode $n localview ls; done`, "^f\n$")
}
