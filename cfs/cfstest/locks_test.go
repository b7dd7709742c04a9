package cfstest_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// actorProgram evaluates a line at a time, and prints its value, ok for none, or the name of its error.
const actorProgram = `
import errno, os, signal, struct, sys
from fcntl import *
def interrupt(*_): raise OSError(errno.EINTR, "")
signal.signal(signal.SIGUSR1, interrupt)
def lock(fd, kind, start=0, length=0, how=F_SETLK):
	found = struct.unpack("hhqqi4x", fcntl(fd, how, struct.pack("hhqqi4x", kind, 0, start, length, 0)))
	if how == F_GETLK:
		return "none" if found[0] == F_UNLCK else "%s %d %d %d" % ("rw"[found[0]], *found[2:])
def rw(name): return os.open(name, os.O_RDWR | os.O_CREAT, 0o755)
def start(name):
	import subprocess
	return subprocess.Popen([name], stdin=subprocess.PIPE)
os.chdir(sys.argv[1])
for line in sys.stdin:
	try:
		*statements, last = line.strip().split("; ")
		exec("\n".join(statements))
		value = eval(last)
		print("ok" if value is None else value, flush=True)
	except OSError as e:
		print(errno.errorcode[e.errno].replace("EDEADLOCK", "EDEADLK"), flush=True)
`

// actor is a process on a node. Record locks are those of processes.
type actor struct {
	t       *testing.T
	dir     string
	cmd     *exec.Cmd
	in      io.Writer
	answers chan string
}

// newActor starts one in a directory, with the file "f" open as f.
func newActor(t *testing.T, dir string) *actor {
	a := &actor{t: t, dir: dir, answers: make(chan string, 16),
		cmd: exec.Command(testkit.Program(t, "/usr/bin/python3"), "-IS", "-c", actorProgram, dir)}
	var err error
	a.in, err = a.cmd.StdinPipe()
	testkit.Must(t, err)
	out, err := a.cmd.StdoutPipe()
	testkit.Must(t, err)
	a.cmd.Stderr = os.Stderr
	testkit.Must(t, a.cmd.Start())
	go func() {
		defer close(a.answers)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			a.answers <- lines.Text()
		}
	}()
	t.Cleanup(a.kill)
	a.do(`f = rw("f"); None`, "ok")
	return a
}

// neighbour is another process on the same node.
func (a *actor) neighbour() *actor { return newActor(a.t, a.dir) }

func (a *actor) kill() {
	a.cmd.Process.Kill()
	a.cmd.Wait()
}

func (a *actor) begin(line string) { fmt.Fprintln(a.in, line) }

func (a *actor) ask(line string) string {
	a.t.Helper()
	a.begin(line)
	return testkit.Receive(a.t, line, a.answers)
}

func (a *actor) do(line, want string) {
	a.t.Helper()
	if got := a.ask(line); got != want {
		a.t.Fatalf("%s: %s, want %s", line, got, want)
	}
}

// soon is for what follows the last close of a file: the kernel does not wait for FUSE to hear of that.
func (a *actor) soon(line, want string) {
	a.t.Helper()
	testkit.Eventually(a.t, line+" gives "+want, func() bool { return a.ask(line) == want })
}

// block begins a line that must wait for a lock.
func (a *actor) block(line string) {
	a.t.Helper()
	a.begin(line)
	testkit.Eventually(a.t, line+" waits", func() bool {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", a.cmd.Process.Pid))
		call, _, _ := strings.Cut(string(text), " ")
		return call == strconv.Itoa(unix.SYS_FCNTL) || call == strconv.Itoa(unix.SYS_FLOCK) || len(a.answers) > 0
	})
	a.waits()
}

func (a *actor) waits() {
	a.t.Helper()
	if len(a.answers) > 0 {
		a.t.Fatalf("it does not wait: %s", <-a.answers)
	}
}

func (a *actor) ends(want string) {
	a.t.Helper()
	if got := testkit.Receive(a.t, "the end of a wait", a.answers); got != want {
		a.t.Fatalf("the wait ends with %s, want %s", got, want)
	}
}

// withActors runs a test on a local file system, which shows that it expects what Linux does, and then on CFS, with
// a and b on two nodes and on one.
func withActors(t *testing.T, test func(t *testing.T, a, b *actor)) {
	c := cfstest.Start(t, cfstest.Options{Twin: true})
	for i, dirs := range [][2]string{{c.Twin, c.Twin}, {c.Dir(1), c.Dir(2)}, {c.Dir(1), c.Dir(1)}} {
		name := []string{"local", "two nodes", "one node"}[i]
		t.Run(name, func(t *testing.T) {
			c.Alive()
			here, there := dirs[0]+"/"+name, dirs[1]+"/"+name
			testkit.Must(t, os.Mkdir(here, 0o755))
			test(t, newActor(t, here), newActor(t, there))
		})
	}
}

func TestRecordLocks(t *testing.T) {
	withActors(t, func(t *testing.T, a, b *actor) {
		a.do("lock(f, F_WRLCK, 10, 20)", "ok")
		b.do("lock(f, F_RDLCK, 29, 5)", "EAGAIN")
		b.do("lock(f, F_RDLCK, 30)", "ok")
		b.do("lock(f, F_RDLCK, 0, 0, F_GETLK)", fmt.Sprint("w 10 20 ", a.cmd.Process.Pid))
		a.do("lock(f, F_WRLCK, 0, 0, F_GETLK)", fmt.Sprint("r 30 0 ", b.cmd.Process.Pid))
		a.do("lock(f, F_RDLCK, 0, 0, F_GETLK)", "none")
		a.do("lock(f, F_UNLCK, 15, 2); lock(f, F_RDLCK, 20, 2)", "ok")
		b.do("lock(f, F_WRLCK, 15, 2); lock(f, F_RDLCK, 20, 2)", "ok")
		b.do("lock(f, F_WRLCK, 20, 2)", "EAGAIN")
		b.do("flock(f, LOCK_EX | LOCK_NB)", "ok")
		// Closing any descriptor of the file ends all locks of the process, before close returns.
		a.do(`os.close(os.open("f", os.O_RDONLY))`, "ok")
		b.do("lock(f, F_WRLCK)", "ok")
		b.do(`os.rename("f", "g"); os.unlink("g")`, "ok")
		a.do("lock(f, F_RDLCK, 1 << 62)", "EAGAIN")
		b.kill()
		a.do("lock(f, F_WRLCK)", "ok")
	})
}

// Locks of flock(2) and F_OFD_SETLK belong to the open file, and last until its last descriptor is closed.
func TestLocksOfOpenFiles(t *testing.T) {
	withActors(t, func(_ *testing.T, a, b *actor) {
		for _, take := range []string{"flock(%s, LOCK_EX | LOCK_NB)", "lock(%s, F_WRLCK, how=F_OFD_SETLK)"} {
			a.do(`g = rw("f"); `+fmt.Sprintf(take, "g"), "ok")
			a.do(fmt.Sprintf(take, "f"), "EAGAIN")
			a.do(`h = os.dup(g); os.close(g); os.close(rw("f"))`, "ok")
			b.do(fmt.Sprintf(take, "f"), "EAGAIN")
			a.do("os.close(h)", "ok")
			b.soon(fmt.Sprintf(take, "f"), "ok")
		}
		b.do("flock(f, LOCK_SH)", "ok")
		a.do("flock(f, LOCK_SH)", "ok")
		a.do("flock(f, LOCK_EX | LOCK_NB)", "EAGAIN") // and its shared lock is gone
		b.do("flock(f, LOCK_EX | LOCK_NB)", "ok")
	})
}

// lockKinds are how to take a lock by waiting, to try it, and to give it back.
var lockKinds = [...]struct{ take, try, free string }{
	{"lock(f, F_WRLCK, how=F_SETLKW)", "lock(f, F_WRLCK)", "lock(f, F_UNLCK)"},
	{"flock(f, LOCK_EX)", "flock(f, LOCK_EX | LOCK_NB)", "flock(f, LOCK_UN)"},
}

func TestWaitingForLocks(t *testing.T) {
	withActors(t, func(t *testing.T, a, b *actor) {
		third := a.neighbour()
		for i, kind := range lockKinds {
			a.do(kind.take, "ok")
			b.block(kind.take + "; os.pread(f, 9, 0).decode()")
			a.do(fmt.Sprintf(`os.pwrite(f, b"text %d", 0)`, i), "6")
			b.waits()
			a.do(kind.free, "ok")
			b.ends(fmt.Sprint("text ", i))

			// Who was interrupted, or killed, does not get the lock later.
			a.block(kind.take)
			testkit.Must(t, a.cmd.Process.Signal(unix.SIGUSR1))
			a.ends("EINTR")
			doomed := a.neighbour()
			doomed.block(kind.take)
			doomed.kill()
			b.do(kind.free, "ok")
			third.soon(kind.try, "ok")
			third.do(kind.free, "ok")

			holder := a.neighbour()
			holder.do(kind.take, "ok")
			b.block(kind.take)
			holder.kill()
			b.ends("ok")
			b.do(kind.free, "ok")
		}
	})
}

func TestLocksGuardACounter(t *testing.T) {
	withActors(t, func(_ *testing.T, a, b *actor) {
		third := a.neighbour()
		const rounds = 50
		for i, kind := range lockKinds {
			const add = `os.pwrite(f, b"%9d" % (int(os.pread(f, 9, 0) or 0) + 1), 0)`
			for _, each := range []*actor{a, b, third} {
				each.begin(fmt.Sprintf("len([(%s, %s, %s) for _ in range(%d)])", kind.take, add, kind.free, rounds))
			}
			for _, each := range []*actor{a, b, third} {
				each.ends(strconv.Itoa(rounds))
			}
			a.do("int(os.pread(f, 9, 0))", strconv.Itoa(3*rounds*(i+1)))
		}
	})
}

func TestDeadlockOfLocks(t *testing.T) {
	withActors(t, func(t *testing.T, a, b *actor) {
		third := a.neighbour()
		all := []*actor{a, b, third}
		for i, each := range all {
			each.do(fmt.Sprintf(`own, next = rw("%d"), rw("%d"); lock(own, F_WRLCK)`, i, (i+1)%3), "ok")
		}
		// Whichever comes last is refused. When it lets go, the others get their turns.
		for _, each := range all {
			each.begin("lock(next, F_WRLCK, how=F_SETLKW)")
			each.begin("os.close(own); os.close(next)")
		}
		answers := map[string]int{}
		for _, each := range all {
			answers[testkit.Receive(t, "the end of a wait", each.answers)]++
			each.ends("ok")
		}
		if answers["EDEADLK"] != 1 || answers["ok"] != 2 {
			t.Fatalf("the waits end with %v", answers)
		}
	})
}

func TestLocksOutlastDaemons(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{})
	a, b, third := newActor(t, c.Dir(1)), newActor(t, c.Dir(2)), newActor(t, c.Dir(2))
	for _, kind := range lockKinds {
		a.do(kind.take, "ok")
		b.block(kind.take)
		for _, fault := range [][]cfstest.Step{
			{cfstest.Cut(1), cfstest.Cut(2)},
			{cfstest.Kill(cfstest.Server), cfstest.Run(cfstest.Server)},
			{cfstest.Kill(1), cfstest.Run(1)},
			{cfstest.Kill(2), cfstest.Run(2)},
			{cfstest.Kill(1), cfstest.End(cfstest.Server), cfstest.Run(cfstest.Server), cfstest.Run(1)},
		} {
			t.Log(fault)
			c.Do(fault...)
			third.do(kind.try, "EAGAIN")
			b.waits()
			c.Alive()
		}
		a.do(kind.free, "ok")
		b.ends("ok")
		a.do(kind.try, "EAGAIN")
		b.do(kind.free, "ok")
	}
	a.do(lockKinds[0].take+"; "+lockKinds[1].take, "ok")
	b.block(lockKinds[0].take)
	third.block(lockKinds[1].take)
	c.Do(cfstest.PowerCut(1), cfstest.Evict(1))
	b.ends("ok")
	third.ends("ok")
}

func TestTextFileBusy(t *testing.T) {
	cat := testkit.Program(t, "cat")
	withActors(t, func(_ *testing.T, a, b *actor) {
		a.do(fmt.Sprintf(`code = open(%q, "rb").read(); g = rw("cat"); os.write(g, code) == len(code)`, cat), "True")
		b.do(`start("./cat")`, "ETXTBSY")
		a.do("os.close(g)", "ok")
		b.do(`p = start("./cat"); None`, "ok")
		a.do(`rw("cat")`, "ETXTBSY")
		a.do(`os.truncate("cat", 0)`, "ETXTBSY")
		a.do(`os.open("cat", os.O_RDONLY | os.O_TRUNC)`, "ETXTBSY")
		a.do(`os.chmod("cat", 0o700); open("cat", "rb").read() == code`, "True")
		a.do(`start("./cat").communicate() and None`, "ok")
		b.do("p.communicate(); p.returncode", "0")
		a.soon(`os.close(rw("cat"))`, "ok")

		// As a compiler and a test do: what is closed can be run at once.
		for range 10 {
			a.soon(`g = rw("cat"); os.write(g, code); os.close(g)`, "ok")
			b.do(`p = start("./cat"); p.communicate(); p.returncode`, "0")
		}

		// As a package manager does: the old program goes on.
		b.do(`p = start("./cat"); None`, "ok")
		a.do(`os.rename("f", "cat"); os.close(rw("cat"))`, "ok")
		b.do("p.communicate(); p.returncode", "0")
	})
}

func TestUnlinkedOpenFile(t *testing.T) {
	withActors(t, func(_ *testing.T, a, b *actor) {
		third := a.neighbour()
		a.do(`os.pwrite(f, b"one", 0)`, "3")
		third.do(`os.close(f); os.unlink("f"); os.listdir()`, "[]")
		b.do("os.listdir(), os.fstat(f).st_nlink, os.pread(f, 9, 0)", "([], 0, b'one')")
		b.do(`os.pwrite(f, b" two", 3); os.fchmod(f, 0o600); os.fsync(f)`, "ok")
		a.do("oct(os.fstat(f).st_mode), os.pread(f, 9, 0)", "('0o100600', b'one two')")
		a.do(`os.link("/proc/self/fd/%d" % f, "back", src_dir_fd=f)`, "ENOENT")
		a.do(`g = rw("f"); os.close(f); os.read(g, 9)`, "b''")
		b.do(`open("/proc/self/fd/%d" % f).read()`, "one two")

		// A name that is replaced, and a directory.
		b.do(`g = rw("f"); os.write(g, b"old"); os.mkdir("d"); d = os.open("d", os.O_RDONLY); None`, "ok")
		a.do(`os.close(g); os.close(rw("new")); os.rename("new", "f"); os.rmdir("d")`, "ok")
		b.do("os.fstat(g).st_nlink, os.pread(g, 9, 0)", "(0, b'old')")
		b.do(`os.mkdir("x", dir_fd=d)`, "ENOENT")
		b.do("os.fstat(d).st_nlink, os.listdir(d)", "(0, [])")
	})
}

// A file without a name stays as long as it is open anywhere, and no longer.
func TestUnlinkedOpenFileIsFreed(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{})
	const size = 8 << 20
	used := func() bool {
		var st unix.Statfs_t
		testkit.Must(t, unix.Statfs(c.Export, &st))
		return int64(st.Blocks-st.Bfree)*st.Bsize >= size
	}
	for _, end := range []func(*actor){
		func(a *actor) { a.do("os.close(f)", "ok") },
		func(*actor) { c.Do(cfstest.PowerCut(1), cfstest.Evict(1)) },
	} {
		a := newActor(t, c.Dir(1))
		a.do(fmt.Sprintf(`os.write(f, b"x" * %d); os.fsync(f)`, size), "ok")
		testkit.Must(t, os.Remove(c.Dir(2)+"/f"))
		c.Do(cfstest.Sync(2), cfstest.Kill(cfstest.Server), cfstest.Run(cfstest.Server))
		// One that was removed later is gone, so the server has had its chance.
		testkit.WriteFile(t, c.Dir(2)+"/later", "", 0o644)
		testkit.Must(t, os.Remove(c.Dir(2)+"/later"))
		c.Do(cfstest.Sync(2))
		testkit.Eventually(t, "only the open file is kept", func() bool { return c.ServerStatus(2).Orphans <= 1 })
		if a.do(fmt.Sprintf("os.pread(f, 9, %d)", size-1), "b'x'"); !used() {
			t.Fatal("the disk does not have the file")
		}
		end(a)
		testkit.Eventually(t, "its room is free", func() bool { return !used() })
	}
}
