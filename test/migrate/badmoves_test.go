package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// programs builds two programs in $D: i386 is a 32-bit cat(1), and vfork blocks in vfork(2) until it reads a line.
const programs = `gcc -m32 -nostdlib -static -xassembler -o $D/i386 - <<'END'
	.globl _start
_start:	mov $3, %eax; xor %ebx, %ebx; lea -64(%esp), %ecx; mov $64, %edx; int $0x80
	mov %eax, %edx; test %eax, %eax; jle end
	mov $4, %eax; inc %ebx; int $0x80; jmp _start
end:	mov $1, %eax; int $0x80
END
gcc -w -xc -o $D/vfork - <<'END'
#include <unistd.h>
int main() { char c; if (!vfork()) read(0, &c, 1), _exit(0); execlp("cat", "cat", NULL); }
END
`

// TestBadMoves: each refused migration prints one line and leaves the process running.
func TestBadMoves(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 2)
	// The state can also be D while the program is loaded, before it has a child.
	const sleeps = `run $D/vfork; until pgrep -P $P >/dev/null && grep -q 'State:.D' /proc/$P/status; do sleep 0.01; done; `
	for _, bad := range []struct{ script, why string }{
		{programs + "run $D/i386; ask >/dev/null; migrate 2 $P", "32-bit program"},
		{`run sh -c 'sleep 0.1 & exec cat'; until Z=$(pgrep -r Z -P $P); do sleep 0.01; done; migrate 2 $Z`, "has exited"},
		// A second migration is requested while the first waits for the process to stop.
		{programs + sleeps + `migrate 2 $P 2>$D/first & until grep -q 'TracerPid:.[1-9]' /proc/$P/status; do sleep 0.01; done
migrate 2 $P 2>&1 | grep -q 'being migrated' || echo twice; wait $!; cat $D/first >&2; echo >&3`, "its child of vfork"},
		{`run /usr/bin/python3 -uc 'import sys, threading, time
threading.Thread(target=time.sleep, args=[600], daemon=True).start(); sys.stdout.writelines(sys.stdin)'; ask >/dev/null
onnode 2 /usr/bin/python3 -c "import ctypes, struct, time
tid = ctypes.c_int($(ls /proc/$P/task | tail -1)) # clone3 with set_tid
if not ctypes.CDLL(None).syscall(435, struct.pack('64xQQ', ctypes.addressof(tid), 1), 80):
    import os; os.closerange(0, 3); time.sleep(600)"; migrate 2 $P`, "its thread ID \\d+ is in use"},
		{`run cat; ask >/dev/null; there="onnode 2 nsenter -t 1 -m"
$there sh -c 'printf "MemTotal: 4 kB\nMemAvailable: 4 kB\n" >/run/full; mount --bind /run/full /proc/meminfo' </dev/null
migrate 2 $P; $there umount /proc/meminfo </dev/null`, "it needs \\d+ MiB of memory, but only 0 MiB are free"},
	} {
		c.ExpectStatus(nil, harness.DialogPrelude+bad.script+"; ask b; where_pid $P; end", 0, "^b\n1\nstatus 0\n$",
			`^migrate: cannot migrate process \d+: .*`+bad.why+".*\n$")
	}

	// A migration needs no disk space, even for an unlinked file.
	c.Expect(nil, harness.DialogPrelude+`onnode 2 sh -c 'for d in /run /tmp; do mount -o remount,size=2m $d; ! cat /dev/zero >$d/full; done' </dev/null 2>/dev/null
exec 5>$D/gone; rm $D/gone; head -c 3000000 /dev/zero | tr '\0' x >&5; run cat; exec 5>&-; ask a; migrate 2 $P >/dev/null; ask b; where_pid $P; end`,
		"^a\nb\n2\nstatus 0\n$")
}
