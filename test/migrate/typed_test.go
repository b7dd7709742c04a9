package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// typist runs a command on a new terminal. Its functions are for the code that follows.
const typist = `import os, pty, subprocess, sys, threading, time
pid, master = pty.fork()
if not pid: os.execvp("sh", ["sh", "-c", sys.argv[1]])
def show(text):
    shown = b""
    while text not in shown: shown += os.read(master, 999)
def migrate(node):
    return subprocess.run(["migrate", node, open("pid").read().strip()], stdout=subprocess.DEVNULL).returncode
show(b"ready")
`

// TestTypedInputMigrates: a process that migrates on from another node loses no input of its terminal.
func TestTypedInputMigrates(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(1, "cd /srv; mkfifo go; cat >typist.py <<'END'\n"+typist+"exec(sys.argv[2])\nEND")
	// It was typed ahead, and its last line is unfinished. The home node could not put it back in order.
	c.ExpectStatus(nil, `cd /srv; /usr/bin/python3 typist.py \
'exec onnode 2 sh -c "echo \$\$ >pid; trap \"exec cat >got\" USR1; echo ready; while :; do :; done"' '
os.write(master, b"one\ntwo\nthe thirt"); show(b"thirt")
print(migrate("3"), migrate("1"), migrate("2"))
os.write(master, b"\x7fd\n\4"); os.kill(int(open("pid").read()), 10); os.wait()'; cat got`,
		0, "^0 1 0\none\ntwo\nthe third\n$", "^migrate: .*its terminal has unread input.*\n$")
	// It keeps coming while the process reads. Only a return home may be refused.
	c.Expect(nil, `cd /srv; /usr/bin/python3 typist.py \
'stty -echo; cat </dev/tty >got & echo $! >pid; echo ready; wait' '
lines, done = 0, False
def keep_typing():
    global lines
    while not done: lines += 1; os.write(master, b"%d\n" % lines); time.sleep(0.003)
t = threading.Thread(target=keep_typing); t.start()
print([node for node in "2323123231" if migrate(node) != 0 and node != "1"])
done = True; t.join(); os.write(master, b"\4"); os.wait()
print(set(range(1, lines + 1)) - set(map(int, open("got"))))' 2>&1 | grep -v 'unread input'`, `^\[\]\nset\(\)\n$`)
}
