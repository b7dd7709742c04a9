package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// TestMovedStateOnCFS: a lock that only a mapping holds, as in a JVM, stays held until the mapping ends. A removed
// working directory stays removed, and a socket keeps sending SIGIO.
func TestMovedStateOnCFS(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(1, "mkdir -m 777 /srv/open")
	const program = harness.DialogPrelude + `cd /srv; run /usr/bin/python3 -uc '
import ctypes, fcntl, os, signal, socket, sys
libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p
def lock(protection, close=os.close):
    global at, fd
    fd = os.open("/srv/counters", os.O_CREAT | os.O_RDWR if protection & 2 else 0); fcntl.flock(fd, fcntl.LOCK_EX)
    if protection & 2: os.ftruncate(fd, 4096)
    at = ctypes.c_void_p(libc.mmap(None, 4096, protection, 1, fd, ctypes.c_long(0))); close(fd)
def count(): n = ctypes.c_int.from_address(at.value); n.value += 1; return n.value
def listen():
    global s
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO]); s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("", 4711))
    fcntl.fcntl(s, fcntl.F_SETOWN, os.getpid()); fcntl.fcntl(s, fcntl.F_SETFL, os.O_ASYNC)
def signalled(timeout): return bool(signal.sigtimedwait([signal.SIGIO], timeout))
for line in sys.stdin:
    try: print(eval(line))
    except OSError as e: print(e.strerror)'
held() { for n in 1 2 3; do onnode $n flock -n /srv/counters echo free </dev/null; done; }
`
	c.Expect(nil, program+`ask 'lock(3)'; for n in 2 3 1; do migrate $n $P >/dev/null; ask 'count()'; held; done
ask 'libc.munmap(at, 4096), lock(1)'; exec 7<counters; migrate 2 $P >/dev/null; held
ask 'libc.munmap(at, 4096)'; flock -w 20 counters echo free; end`,
		"^None\n1\n2\n3\n\\(0, None\\)\n0\nfree\nstatus 0\n$")
	// A large file would be mapped through a backing file if a writer opened it first.
	c.Expect(nil, program+`ask 'lock(3), os.truncate("counters", 1 << 20)'
onnode 2 sh -c 'exec 5<>/srv/counters; migrate 2 '$P' 5>&- 2>&1' </dev/null | grep -o 'might not keep its lock'
for n in 3 1; do migrate $n $P >/dev/null; held; done; ssi checkpoint -k $P $D/image; wait 2>/dev/null
flock -w 20 counters true; run ssi restart $D/image; ask 'os.truncate("counters", 4096)'; held; end`,
		"^\\(None, None\\)\nmight not keep its lock\nNone\nstatus 0\n$")
	// The descriptor and the mapping both hold the lock.
	c.Expect(nil, program+`ask 'lock(3, int)'; for n in 2 1; do migrate $n $P >/dev/null; ask 'count()'; held; done
ask 'os.close(fd)'; held; migrate 3 $P >/dev/null; held; ask 'libc.munmap(at, 4096)'; flock -w 20 counters echo free; end`,
		"^None\n4\n5\nNone\n0\nfree\nstatus 0\n$")
	c.Expect(nil, program+`mkdir -p a/b/c; ask 'os.chdir("a/b/c"), os.open("..", 0)'; rm -r a/b
for n in 2 3 1; do migrate $n $P >/dev/null; ask 'os.mkdir("new")'; ask 'os.readlink("/proc/self/fd/3")'; done; ls -A a; end`,
		"^\\(None, 3\\)\n(No such file or directory\n/srv/a/b \\(deleted\\)\n){3}status 0\n$")
	// Files without a name stay the same files. The second still has another name.
	c.Expect(harness.Nobody(), program+`cd open; ask 'os.open("open", os.O_TMPFILE | os.O_RDWR), os.open("open/first", os.O_CREAT | os.O_RDWR)'
ln first second; rm first; was=$(ask 'os.fstat(3)[:2]')
for n in 2 3 1 2; do migrate $([ $n = 3 ] && echo --memory pre) $n $P >/dev/null; ask "os.write(3, b'$n'), os.write(4, b'$n'), os.fstat(3)[:2] == $was"; done
ask 'os.pread(3, 9, 0), os.fstat(3).st_nlink, os.fstat(4).st_nlink'; end; cat second`,
		"^\\(3, 4\\)\n(\\(1, 1, True\\)\n){4}\\(b'2312', 0, 1\\)\nstatus 0\n2312$")
	// The home node has just shown the process as a remote one when it returns and opens its own files in /proc again.
	c.Expect(nil, program+`ask 'os.open("/proc/self/stat", 0), os.chdir("/proc/self")'
for n in 2 1 2 1 2 1 2 1; do migrate $n $P >/dev/null; cat /proc/$P/stat >/dev/null
ask 'os.readlink("/proc/self/fd/3"), os.getcwd()' | sed "s/$P/P/g"; done; end`,
		"^\\(3, None\\)\n(\\('/proc/.local/P/stat', '/proc/.local/P'\\)\n){8}status 0\n$")
	c.Expect(nil, program+`ask 'listen()'; for n in 2 3 1; do migrate $n $P >/dev/null; ask 'signalled(0), signalled(0)'
bash -c 'echo x >/dev/udp/127.0.0.1/4711'; ask 'signalled(20), s.recv(1)'; done; end`,
		"^None\n(\\(True, False\\)\n\\(True, b'x'\\)\n){3}status 0\n$")
}
