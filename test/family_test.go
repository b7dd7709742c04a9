package test

import (
	"testing"

	"ssi/internal/api"
)

// parent is a program with four children, of which the first has ended. It evaluates each line, and prints the result.
const parent = `/usr/bin/python3 -uc '
import os, subprocess as s, sys
kids = [s.Popen(["sh", "-c", c], stdin=s.PIPE, stdout=s.PIPE, stderr=s.DEVNULL, bufsize=0)
        for c in ("exit 3", "read l; echo got $l; exit 7", "exec sleep 600", "exec sleep 600")]
os.waitid(os.P_PID, kids[0].pid, os.WEXITED | os.WNOWAIT)
def wait(n, how=0): return hex(os.waitpid(kids[n].pid, how)[1])
for line in sys.stdin: print(eval(line))
' `

// TestMovedFamily: parents wait for their children and talk to them, whoever has moved.
func TestMovedFamily(t *testing.T) {
	t.Parallel()
	c := startMoving(t, 3)
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	for _, tour := range []string{"1 1 1", "2 2 2", "2 3 1", "2 1 3"} {
		c.stock(nobody, talk+"set -- "+tour+"; to() { migrate $1 $P >/dev/null; }; run "+parent+`; ask 0
to $1; ask 'wait(0), os.kill(kids[2].pid, 19), wait(2, os.WUNTRACED), os.kill(kids[2].pid, 18), wait(2, os.WCONTINUED)'
to $2; ask 'kids[1].communicate(b"it")[0].strip(), kids[1].returncode, kids[2].terminate(), wait(2), os.waitpid(-1, os.WNOHANG)'
to $3; ask 'kids[3].kill(), wait(3), os.system("exit 1")'; end`,
			`^0\n\('0x300', None, '0x137f', None, '0xffff'\)\n\(b'got it', 7, None, '0xf', \(0, 0\)\)\n\(None, '0x9', 256\)\nstatus 0\n$`)
	}

	// Children that have ended go along, and a script moves between two of its commands.
	c.stock(nobody, talk+"run "+parent+`; ask 0; migrate 2 $P >/dev/null
ask '[(k.terminate(), os.waitid(os.P_PID, k.pid, os.WEXITED | os.WNOWAIT).si_status)[1] for k in kids[1:3]], kids[3].kill(), os.waitid(1, kids[3].pid, 0x1000004)[3]'
migrate 3 $P >/dev/null; migrate 1 $P >/dev/null; ask '[wait(n) for n in range(4)]'; end`,
		`^0\n\(\[15, 15\], None, 9\)\n\['0x300', '0xf', '0xf', '0x9'\]\nstatus 0\n$`)
	c.stock(nil, talk+`run setsid bash -c 'until [ -e /srv/enough ]; do sh -c "sleep 0.3; exit 7"; [ $? = 7 ] || exit 1; done'
for n in 2 3 1 3; do until pgrep -xg $P sleep >/dev/null; do :; done; migrate $n $P >/dev/null; where_pid $P; done
migrate -g 2 $P >/dev/null; where_pid $P; : >/srv/enough; end`, "^2\n3\n1\n3\n2\nstatus 0\n$")

	// A script with its pipeline, three generations: all of it is there afterwards, and ends as it would have.
	c.login(1, `sh -c 'cat | tr a-z A-Z; exit 3'; echo "inner $?"; exit 5`, "tee", "/srv/script")
	const script = `run setsid sh /srv/script; until [ $(pgrep -cg $P) = 4 ] && pgrep -xg $P tr >/dev/null && pgrep -xg $P cat >/dev/null; do sleep 0.01; done
where() { for p in $(pgrep -g $P); do where_pid $p; done | xargs; }
`
	c.stock(nobody, talk+script+"migrate -ng 2 $P | wc -l; where; migrate -g 2 $P | wc -l; where; echo word >&3; end",
		"^4\n1 1 1 1\n4\n2 2 2 2\nWORD\ninner 3\nstatus 5\n$")
	for commands, why := range map[string]string{
		"prlimit --nofile=0: -p $P; migrate -g 2 $P; where": "it may open no file",
		"migrate -g 2 32767; where":                         "there is no process group 32767",
	} {
		c.stockFails(nil, talk+script+commands+"; end", 0, "^1 1 1 1\ninner 3\nstatus 5\n$", why)
	}
	c.stockFails(nil, talk+script+"migrate -g 2 $P >/dev/null; migrate 3 $P $(pgrep -xg $P tr); where; end", 0,
		"^2 2 2 2\ninner 3\nstatus 5\n$", "its child .* runs on the same node.*\n.*its parent .* has moved here")
	c.stock(nil, talk+`run sh -c 'sleep 600 & read l; kill $!; wait $! 2>/dev/null'; until K=$(pgrep -xP $P sleep); do :; done; asleep $K
migrate 2 $K >/dev/null; migrate -n 2 $P >/dev/null; [ $(ps -o ppid= $K) = $P ] && migrate 2 $P >/dev/null; end`, "^status 143\n$")
	c.stockFails(nil, talk+"strace -qqo /dev/null sleep 600 & P=$!; until pgrep -xP $P sleep >/dev/null; do sleep 0.01; done; migrate 2 $P; pkill -P $P",
		0, "^$", "it traces its child")
}

// TestDrain: what can move outlives the node.
func TestDrain(t *testing.T) {
	t.Parallel()
	c := startMoving(t, 3)
	c.stock(nil, `cd /; { onnode 3 setsid -f sh -c 'exec 2>&-; sleep 98761; echo $? >/srv/status'; onnode 3 setsid -f sh -c "trap '' 16; exec sleep 98762"
setsid -f onnode 3 sleep 98763; } </dev/null >/dev/null 2>&1`, "^$")
	for _, n := range []string{"1", "2", "3"} {
		c.running(3, "sleep 9876"+n, 1)
	}
	c.stock(nil, "clusternode_shutdown -h --drain -N 3 | sort", `^(\d+ has moved to node [12], .*\n){3}Group \d+ \("sleep"\) stays: .* pinned.*\nNode 3: poweroff now.\n$`)
	c.state(1, 3, api.Down)
	c.stock(nil, "where_pid $(pgrep -xf 'sleep 98763')", "^1\n$")
	c.stock(nil, "for n in 1 2; do onnode -l $n pkill -USR1 -xf 'sleep 9876[12]'; done; true", "^$")
	c.says(1, "cat /srv/status", "^138\n$")
}
