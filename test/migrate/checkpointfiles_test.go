package migrate_test

import (
	"fmt"
	"testing"

	"ssi/test/harness"
)

// TestCheckpointOverOwnFile: an image must not replace a file that its restart needs.
func TestCheckpointOverOwnFile(t *testing.T) {
	t.Parallel()
	harness.Start(t, 1).Expect(nil, harness.DialogPrelude+`cd $(mktemp -d); echo data >open; cp /bin/cat program
run sh -c 'exec 5<open ./program'; ask a
for how in "" --job; do for to in open program; do ssi checkpoint -k $how $P $to 2>&1; done; done
ask b; end; cat open; cmp /bin/cat program; ls -A`,
		`^a\n(checkpoint: .*would replace a file that it has open or mapped.*\n){4}b\nstatus 0\ndata\nopen\nprogram\n$`)
}

// shmUser has a named semaphore, and a file of /dev/shm that it has open, mapped, and mapped for reading. It executes
// each line of input. count uses all of them.
const shmUser = `import ctypes, mmap, os, sys
libc = ctypes.CDLL(None); libc.sem_open.restype = ctypes.c_void_p
semaphore, value = ctypes.c_void_p(libc.sem_open(b"/s", os.O_CREAT, 0o600, 0)), ctypes.c_int()
fd = os.open("/dev/shm/f", os.O_RDWR | os.O_CREAT, 0o600); os.ftruncate(fd, 4096)
memory, view = mmap.mmap(fd, 0), mmap.mmap(os.open("/dev/shm/f", os.O_RDONLY), 0, prot=mmap.PROT_READ)
def count():
    memory[0] += 1; libc.sem_post(semaphore); libc.sem_getvalue(semaphore, ctypes.byref(value))
    return "%d %d %d %d" % (memory[0], view[0], os.pread(fd, 1, 0)[0], value.value)
for line in sys.stdin: print(eval(line), flush=True)
`

// TestCheckpointWithShm: a job gets its files of /dev/shm on any node, wherever they are stored, and no other files.
func TestCheckpointWithShm(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(1, "cat >/srv/shm.py <<'END'\n"+shmUser+"END")
	c.WaitOutput(2, "ls /srv", "shm.py")
	c.WaitOutput(3, "ls /srv", "shm.py")
	const prelude = checkpointPrelude + `rm -f /dev/shm/*; count() { ask 'count()'; }
start() { run "$@" /usr/bin/python3 /srv/shm.py; pid=$(ask 'os.getpid()'); count; }
hop() { save $U onnode $1; run $U onnode $2 ssi restart img; count; }
`
	counts := func(from, to int) (want string) {
		for n := from; n <= to; n++ {
			want += fmt.Sprintln(n, n, n, n)
		}
		return want
	}
	c.Expect(nil, prelude+`start $U; hop 1 1; hop 1 2; hop 2 3; hop 3 1; hop 1 2; end`, "^"+counts(1, 6)+"status 0\n$")
	// Root's image of a single process.
	c.Expect(nil, prelude+`start; save; run ssi restart img; count; save; run onnode 2 ssi restart img; count; end`,
		"^"+counts(1, 3)+"status 0\n$")
	// Another node maps the file throughout.
	c.Expect(nil, prelude+`start $U; mkfifo in out; onnode 3 /usr/bin/python3 /srv/shm.py <in >out 3>&- 4<&- &
exec 5>in 6<out; other() { echo 'count()' >&5; head -n 1 <&6; }
other; hop 1 1; other; hop 1 2; other; count; end`, "^"+counts(1, 7)+"status 0\n$")
	// The restarted job removes the name, so the next image has one copy for the descriptor and the mapping.
	c.Expect(nil, prelude+`start $U; hop 1 1; ask 'view.close()'; ask 'globals().update(view=memory)'
ask 'os.unlink("/dev/shm/f")'
until ! grep -q 'VmFlags.* um' /proc/$pid/smaps; do sleep 0.1; done; hop 1 2; end`,
		"^"+counts(1, 2)+"(None\n){3}"+counts(3, 3)+"status 0\n$")
	// The workers of a pool wait for named semaphores.
	c.Expect(nil, prelude+`run $U /usr/bin/python3 -uc 'import multiprocessing.shared_memory, sys
shared = multiprocessing.shared_memory.ShareableList([-2])
with multiprocessing.get_context("spawn").Pool(2) as pool:
    for line in sys.stdin: shared[0] -= 1; print(sum(pool.map(abs, list(shared) * 100, 1)))
shared.shm.unlink()'; pid=$P; count; hop 1 2; hop 2 1; end; ls /dev/shm`, "^300\n400\n500\nstatus 0\n$")
	// The files get another home node. Then one loses its access rights, and is replaced.
	c.Expect(nil, prelude+`run $U onnode 2 /usr/bin/python3 /srv/shm.py; pid=$(ask 'os.getpid()')
count; save $U onnode 2
before=$(stat -c %i /dev/shm/f); { ssi drain 2 && ssi undrain 2; } >said 2>&1 || cat said
[ $(stat -c %i /dev/shm/f) != $before ] || echo not moved
for n in 1 2 3; do echo 'count()' | $U onnode $n ssi restart img; done
chmod 400 /dev/shm/f; $U ssi restart img 2>&1
rm /dev/shm/f; $U sh -c 'umask 77; truncate -s 4096 /dev/shm/f'; $U ssi restart img 2>&1; true`,
		"^"+counts(1, 4)+"(restart: .*/dev/shm/f: the path refers to a different file here\n){2}$")
}
