package cfstest_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/cfs/client"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/testkit"
)

// interpreter is a Python process that evaluates one line at a time and prints the value or the name of the errno.
type interpreter struct {
	t       *testing.T
	pid     string
	in      io.Writer
	answers chan string
}

const interpreterLoop = `import errno, fcntl, mmap, struct, sys
from os import *
for line in sys.stdin:
    try: print(eval(line), flush=True)
    except OSError as e: print(errno.errorcode[e.errno], flush=True)`

// interpret starts an interpreter in a directory, by a shell command in which "$@" stands for it.
func interpret(t *testing.T, c *Cluster, dir, script string) *interpreter {
	cmd := c.Command(dir, script, testkit.Program(t, "python3"), "-ISc", interpreterLoop)
	in, err := cmd.StdinPipe()
	testkit.Must(t, err)
	out, err := cmd.StdoutPipe()
	testkit.Must(t, err)
	cmd.Stderr = os.Stderr
	testkit.Must(t, cmd.Start())
	p := &interpreter{t: t, in: in, answers: make(chan string, 1)}
	t.Cleanup(func() { in.Close(); go cmd.Wait() }) // after a failure it may wait until the cluster ends
	go func() {
		defer close(p.answers)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			p.answers <- lines.Text()
		}
	}()
	p.pid = p.eval("getpid()")
	return p
}

// answer is "" if the process has died.
func (p *interpreter) answer() string {
	p.t.Helper()
	return testkit.Receive(p.t, "an answer", p.answers)
}

func (p *interpreter) eval(line string) string {
	p.t.Helper()
	fmt.Fprintln(p.in, line)
	return p.answer()
}

func (p *interpreter) want(line, want string) {
	p.t.Helper()
	if got := p.eval(line); got != want {
		p.t.Errorf("%s gives %q, want %q", line, got, want)
	}
}

func (p *interpreter) must(line string) {
	p.t.Helper()
	p.want("["+line+", 'done'][-1]", "done")
}

// blocks starts an expression that must wait in the file system.
func (p *interpreter) blocks(line string) {
	p.t.Helper()
	fmt.Fprintln(p.in, line)
	testkit.Eventually(p.t, line+" waits", func() bool {
		if len(p.answers) > 0 {
			p.t.Fatalf("%s does not wait, and gives %s", line, <-p.answers)
		}
		stack, _ := os.ReadFile("/proc/" + p.pid + "/stack")
		return strings.Contains(string(stack), "fuse") || strings.Contains(string(stack), "filemap_")
	})
}

const itself = `exec "$@"`

// outlive lets the lease of node 1 expire. Like the cluster, it then allows a margin before the eviction.
func outlive(c *Cluster) {
	c.Lease(1, 1, 0)
	c.Do(Last(2*time.Second), Evict(1))
}

// Nothing that the kernel has cached is used after the lease, although nobody tells the client.
func TestLeaseEndsCaching(t *testing.T) {
	reads := []struct {
		setup, read, want string
		needsDaemon       bool
	}{
		{"0", "stat('d/f').st_size", "5", false},
		{"0", "access('d/new', F_OK)", "True", false},
		{"0", "access('d/removed', F_OK)", "False", false},
		{"chdir('d')", "sorted(listdir())", "['f', 'new']", false},
		{"f := open('twin', O_RDWR)", "pread(f, 3, 0)", "b'new'", false},
		{"f := open('d/f', O_RDONLY)", "fstat(f).st_size", "5", false},
		{"f := open('d/f', O_RDONLY)", "pread(f, 100, 0)", "b'newer'", false},
		{"f := open('d/f', O_RDONLY)", "pread(f, 3, 0)", "b'new'", true},
		{"m := mmap.mmap(open('d/f', O_RDONLY), 3, prot=1)", "m[:3]", "b'new'", true},
		{"f := open('large', O_RDONLY)", "pread(f, 3, 6 << 20)", "b'new'", true},
	}
	for name, fault := range map[string]Step{"cut off": Silence(1), "daemon stopped": Pause(1)} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{})
			for name, count := range map[string]int{"/d/f": 1, "/d/removed": 1, "/twin": 1 << 15, "/large": 3 << 20} {
				testkit.WriteFile(t, c.Export+name, strings.Repeat("old", count), 0o644)
			}
			readers := map[int]*interpreter{}
			for i, r := range reads {
				if fault == Silence(1) || !r.needsDaemon {
					readers[i] = interpret(t, c, c.Dir(1), itself)
					readers[i].must(r.setup + ", " + r.read)
				}
			}
			stuck := interpret(t, c, c.Dir(1), itself)
			stuck.must("f := open('large', O_RDONLY)")
			testkit.Eventually(t, "the attributes of an open file expire", func() bool {
				before := c.Status(1).Requests
				stuck.must("fstat(f)")
				return c.Status(1).Requests > before
			})
			for i, p := range readers {
				p.must(reads[i].read)
			}
			c.Do(fault)
			stuck.blocks("pread(f, 3, 0)") // its locked page lies before a cached one
			outlive(c)
			interpret(t, c, c.Dir(2), itself).must("rename('d/removed', 'd/new'), [pwrite(open(n, O_WRONLY), b'newer', at) " +
				"for n, at in (('d/f', 0), ('twin', 0), ('large', 6 << 20))]")
			for i, p := range readers {
				p.blocks(reads[i].read)
			}
			c.Lease(1, 2, time.Hour)
			c.Do(Cut(1), Mend(1), Resume(1))
			for i, p := range readers {
				if got := p.answer(); got != reads[i].want {
					t.Errorf("%s gives %s, want %s", reads[i].read, got, reads[i].want)
				}
			}
		})
	}
}

// A lease that lapses without an eviction costs neither locks nor data.
func TestLapsedLeaseLosesNothing(t *testing.T) {
	c := Start(t, Options{})
	p := interpret(t, c, c.Dir(1), itself)
	p.must("f := open('f', O_RDWR | O_CREAT), fcntl.flock(f, fcntl.LOCK_EX), write(f, b'one')")
	c.Lease(1, 1, 0)
	testkit.Eventually(t, "the client notices", func() bool { return !c.Status(1).Connected })
	p.blocks("write(f, b'two')")
	c.Lease(1, 1, time.Hour)
	p.answer()
	wantContent(t, c.Dir(2)+"/f", "onetwo")
	interpret(t, c, c.Dir(2), itself).want("fcntl.flock(open('f', O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)", "EAGAIN")
}

// However a process holds a lock, it changes no file between losing and releasing it. Other processes are unaffected.
func TestLostLockStopsChanges(t *testing.T) {
	testkit.Program(t, "flock")
	const open = "l := open('lock', O_RDWR), "
	for name, holds := range map[string]struct{ script, lock, unlock string }{
		"flock":                {itself, open + "fcntl.flock(l, fcntl.LOCK_EX)", "fcntl.flock(l, fcntl.LOCK_UN)"},
		"POSIX":                {itself, open + "fcntl.lockf(l, fcntl.LOCK_SH)", "close(l)"},
		"OFD":                  {itself, open + "fcntl.fcntl(l, 37, struct.pack('hhqqi4x', 1, 0, 0, 0, 0))", "close(l)"},
		"by its parent":        {`exec flock -o lock "$@"`, "0", ""},
		"taken by a child":     {`exec 9<lock; flock 9; exec "$@"`, "0", "close(9)"},
		"inherited, an orphan": {`exec 8<&0; exec flock lock sh -c '"$@" <&8 &' - "$@"`, "0", ""},
	} {
		t.Run(name, func(t *testing.T) {
			c, large := Start(t, Options{}), strings.Repeat("old", 1<<15)
			files := map[string]string{"/lock": "", "/f": "old", "/twin": large}
			for name, text := range files {
				testkit.WriteFile(t, c.Export+name, text, 0o644)
			}
			p, other := interpret(t, c, c.Dir(1), holds.script), interpret(t, c, c.Dir(1), itself)
			p.must(holds.lock + ", f := open('f', O_WRONLY), twin := open('twin', O_RDWR), pread(twin, 1, 0)")
			c.Do(Evict(1))
			awaitEviction(t, c)
			relock := "fcntl.flock(l, fcntl.LOCK_EX"
			if name == "POSIX" || name == "OFD" {
				relock = "fcntl.lockf(l, fcntl.LOCK_EX"
			}
			other.want("["+open+relock+" | fcntl.LOCK_NB)]", "EAGAIN") // it still protects the node's own files
			interpret(t, c, c.Dir(2), itself).must(open + relock + "), close(l)")
			for range 2 {
				other.want("system('echo new >other')", "0")
				p.must("open('lock', O_RDONLY)")
				for _, change := range []string{"write(f, b'bad')", "write(twin, b'bad')", "ftruncate(f, 0)",
					"posix_fallocate(f, 0, 9)", "open('f', O_WRONLY)", "open('new', O_CREAT)", "rename('other', 'f')",
					"unlink('f')", "link('f', 'new')", "mkdir('new')", "chmod('f', 0)", "setxattr('f', 'user.a', b'')"} {
					p.want(change, "EIO")
				}
				p.want("system('exec 2>&-; echo bad >f') != 0", "True")
				c.Do(Kill(1), Run(1))
			}
			for name, text := range files {
				wantContent(t, c.Dir(2)+name, text)
			}
			if holds.unlock != "" {
				other.blocks(relock + ")")
				p.must(holds.unlock)
				if got := other.answer(); got != "None" {
					t.Errorf("the next holder gets %q", got)
				}
				p.must("write(f, b'new'), write(twin, b'new')")
			}
		})
	}
}

// A mapping is no way around a lost lock, and does not keep other processes from the file.
func TestLostLockStopsStores(t *testing.T) {
	const mapping = "f := open('f', O_RDWR), m := mmap.mmap(f, 3), m[0], closerange(f, 100)"
	for _, count := range []int{1, 1 << 15} { // without and with a write-back inode
		c, text := Start(t, Options{}), strings.Repeat("old", count)
		testkit.WriteFile(t, c.Export+"/f", text, 0o644)
		holder := func(setup string) *interpreter {
			p := interpret(t, c, c.Dir(1), "ulimit -c 0; "+itself)
			p.must("fcntl.flock(open('lock', O_CREAT), fcntl.LOCK_SH), " + setup)
			return p
		}
		active, idle := holder(mapping), holder(mapping)
		reader := holder("m := mmap.mmap(open('f', O_RDONLY), 3, prot=1)")
		c.Do(Evict(1))
		awaitEviction(t, c)
		active.want("m.write(b'bad')", "")
		idle.must("0")
		interpret(t, c, c.Dir(1), itself).must(mapping)
		idle.want("m.write(b'bad')", "")
		reader.want("m[:3]", "b'old'")
		wantContent(t, c.Dir(2)+"/f", text)
	}
}

// A lock on one file system protects the files of another one, whose session is intact.
func TestLockOnAnotherFileSystem(t *testing.T) {
	c := Start(t, Options{Nodes: 1})
	var group client.Group
	mount := func(node int, lease func() client.Lease) (*client.Client, string) {
		m, err := client.Open(client.Config{Name: "cfs", Log: testkit.NewLog(t, "a client").Logger,
			Dial: func(ctx context.Context) (net.Conn, error) { return c.Dial(ctx, node) }})
		testkit.Must(t, err)
		m.Join(&group, lease)
		dir, ended := fmt.Sprintf("/proc/%d/fd/%d/", os.Getpid(), m.Mount().Fd()), make(chan error, 1)
		go func() { ended <- m.Run(t.Context()) }()
		t.Cleanup(func() { testkit.Must(t, testkit.Receive(t, "the end of the client", ended)) })
		return m, dir
	}
	var seconds atomic.Int64
	seconds.Store(1)
	locker, locks := mount(strayNode, func() client.Lease {
		return client.Lease{Incarnation: 1, Left: time.Duration(seconds.Load()) * time.Second}
	})
	_, data := mount(strayNode+1, func() client.Lease { return client.Lease{} })
	testkit.WriteFile(t, c.Export+"/lock", "", 0o644)
	p, other := interpret(t, c, "/", itself), interpret(t, c, "/", itself)
	other.must("f := open('" + data + "other', O_CREAT | O_WRONLY)")
	p.must("f := open('" + data + "f', O_CREAT | O_WRONLY), fcntl.flock(open('" + locks + "lock', 0), fcntl.LOCK_EX)")
	for _, want := range []string{"1", "EIO"} {
		seconds.Store(0)
		testkit.Eventually(t, "the client notices", func() bool { return !locker.Status().Connected })
		p.blocks("write(f, b'x')")
		other.want("write(f, b'x')", "1")
		if want == "EIO" {
			c.Do(Evict(strayNode))
		}
		seconds.Store(1)
		if got := p.answer(); got != want {
			t.Errorf("the write gives %s, want %s", got, want)
		}
	}
}

// A connected client may keep a revoked token for any time. It is evicted only when it stays away.
func TestSlowRevokeIsNoEviction(t *testing.T) {
	c := Start(t, Options{Nodes: 1, RevokeTime: 200 * time.Millisecond})
	var strays [3]*stray
	for i, features := range []rpc.Features{rpc.Leases, 0, rpc.Leases} {
		testkit.WriteFile(t, fmt.Sprint(c.Export, "/", i), "", 0o644)
		conn, err := c.Dial(t.Context(), strayNode+i)
		testkit.Must(t, err)
		hello := helloOf(1, 0)
		strays[i], hello.Mode = strayOn(t, conn), uint32(features)
		strays[i].root = strays[i].must(hello).Entries[0].File
		strays[i].must(rpc.Request{Op: rpc.Ready})
	}
	slow, released, waiter := strays[0], strays[1], strays[2]
	first, second := slow.find("0"), released.find("1")
	slow.acquire(first, token.Write)
	released.acquire(second, token.Write)
	waiter.send(rpc.Request{Op: rpc.Acquire, File: first, Token: token.Read})
	waiter.acquire(second, token.Read) // a younger revoke has run out of time
	slow.must(rpc.Request{Op: rpc.Write, File: first, Data: []byte("mine")})
	slow.conn.Close()
	waiter.acquire(first, token.Read)
	if e := dialStray(t, c).call(helloOf(1, rpc.Resume)).Errno; e != unix.ESTALE {
		t.Errorf("the absent client resumes its session: %v", e)
	}
}

// An eviction ends a revoke that waits for the page of a read, which in turn needs a new token.
func TestEvictionDuringRevoke(t *testing.T) {
	const size = 48 << 20
	c := Start(t, Options{})
	testkit.WriteFile(t, c.Export+"/f", make([]byte, size), 0o644)
	writer := openFile(t, c.Dir(2)+"/f", os.O_WRONLY|os.O_APPEND)
	f := openFile(t, c.Dir(1)+"/f", os.O_RDONLY)
	testkit.Must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM))
	buf := make([]byte, size-page)
	for range 5 {
		testkit.Must(t, errorOf(f.ReadAt(buf, 0))) // dropping these pages takes a while
		var calls errgroup.Group
		revokes := c.Status(1).Revokes
		calls.Go(func() error { return errorOf(writer.WriteString("x")) })
		for c.Status(1).Revokes == revokes { // no pause: the revoke must still be running
			runtime.Gosched()
		}
		c.Do(Silence(1))
		calls.Go(func() error { return errorOf(f.ReadAt(buf[:1], size-page)) })
		testkit.Eventually(t, "the read waits", func() bool { return c.Status(1).Waiting > 20*time.Millisecond })
		c.Do(Evict(1), Cut(1), Mend(1))
		testkit.Must(t, calls.Wait())
		testkit.Eventually(t, "the old pages are gone", func() bool { return c.Status(1).Connected })
		testkit.Must(t, errorOf(writer.WriteString("x")))
	}
}

// A node that loses the cluster but still reaches the server loses no write that has succeeded.
func TestEndingLeaseSendsChanges(t *testing.T) {
	const record = "0123456789abcde\n"
	for name, writer := range map[string]struct{ setup, write, files string }{
		"new files":        {"0", "f := open(f'n{i}', O_WRONLY | O_CREAT), write(f, record), close(f)", "n*"},
		"appends":          {"f := open('log', O_WRONLY | O_CREAT | O_APPEND)", "write(f, record)", "log"},
		"write-back cache": {"f := open('large', O_RDWR)", "write(f, record)", "large"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := Start(t, Options{})
			testkit.WriteFile(t, c.Export+"/large", strings.Repeat("x", 1<<20), 0o644)
			p := interpret(t, c, c.Dir(1), itself)
			c.Lease(1, 1, 3*time.Second)
			p.must(fmt.Sprintf("record := b%q, done := [], %s", record, writer.setup))
			// The loop ends with the first error, or when the node has returned.
			loop := "i = 0\nwhile not access(%q, F_OK): (%s); done.append(i); i += 1; __import__('time').sleep(.001)"
			stop := t.TempDir() + "/stop"
			fmt.Fprintf(p.in, "exec(%q)\n", fmt.Sprintf(loop, stop, writer.write))
			testkit.Eventually(t, "the lease ends", func() bool { return !c.Status(1).Connected })
			testkit.WriteFile(t, stop, "", 0o644)
			c.Do(Evict(1))
			c.Lease(1, 2, time.Hour)
			p.answer()
			succeeded, err := strconv.Atoi(p.eval("len(done)"))
			testkit.Must(t, err)
			stored := 0
			files, _ := filepath.Glob(c.Dir(2) + "/" + writer.files)
			for _, file := range files {
				text, err := os.ReadFile(file)
				testkit.Must(t, err)
				stored += strings.Count(string(text), record)
			}
			if succeeded == 0 || stored < succeeded {
				t.Errorf("%d writes have succeeded, and %d are stored", succeeded, stored)
			}
		})
	}
}

// A daemon that restarts in the last third of the lease buffers no write either.
func TestRestartInEndingLease(t *testing.T) {
	c := Start(t, Options{})
	c.SetLease(1, client.Lease{Incarnation: 1, Left: 10 * time.Minute, Length: time.Hour})
	c.Do(Kill(1), Run(1))
	p := interpret(t, c, c.Dir(1), itself)
	p.must("f := open('log', O_WRONLY | O_CREAT), write(f, b'x')")
	wantContent(t, c.Export+"/log", "x")
}
