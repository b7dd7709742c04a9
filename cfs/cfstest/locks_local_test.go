package cfstest_test

import (
	"fmt"
	"math"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/testkit"
	"ssi/internal/wire"
)

// A lock that the server has not heard of excludes other nodes, whatever happens in between.
func TestLocalLockExcludes(t *testing.T) {
	for name, steps := range map[string][]Step{
		"no fault":        nil,
		"connection lost": {Cut(1)},
		"client killed":   {Kill(1), Cut(1), Run(1)},
		"server killed":   {Kill(Server), Cut(1), Run(Server)},
	} {
		t.Run(name, func(t *testing.T) {
			c := startCounted(t, Options{})
			a := newActor(t, c.Dir(1))
			neighbour := a.neighbour()
			c.Do(Sync(1), Silence(1))
			a.do("lock(f, F_WRLCK, 0, 10); lock(f, F_UNLCK, 5, 5); flock(f, LOCK_EX)", "ok")
			neighbour.do("lock(f, F_RDLCK, 4, 1)", "EAGAIN")
			neighbour.do("lock(f, F_RDLCK, 0, 0, F_GETLK)", fmt.Sprint("w 0 5 ", a.cmd.Process.Pid))
			c.Do(append(steps, Mend(1))...)
			b := newActor(t, c.Dir(2))
			b.do("lock(f, F_RDLCK, 4, 1)", "EAGAIN")
			b.do("flock(f, LOCK_SH | LOCK_NB)", "EAGAIN")
			b.do("lock(f, F_WRLCK, 5, 1)", "ok")
			a.do(`os.write(f, b"x"); lock(f, F_WRLCK, 5, 1)`, "EAGAIN") // it has the write token again
		})
	}
}

// A waiter is at the server, so the unlock that it waits for must not stay on the client. Afterwards, and after another
// node has closed the file, locks are local again.
func TestLocalLocksResume(t *testing.T) {
	c := startCounted(t, Options{})
	a := newActor(t, c.Dir(1))
	neighbour := a.neighbour()
	a.do("lock(f, F_WRLCK)", "ok")
	neighbour.block("lock(f, F_WRLCK, how=F_SETLKW)")
	neighbour.awaitProc("stack", "fuse_")
	a.do("lock(f, F_UNLCK)", "ok")
	neighbour.ends("ok")
	a.do("lock(f, F_WRLCK)", "EAGAIN")
	neighbour.kill()

	b := newActor(t, c.Dir(2))
	cycle := func() { a.do("lock(f, F_WRLCK); lock(f, F_UNLCK)", "ok") }
	a.do(`os.write(f, b"x")`, "1")
	if waitsOf(c, 1, cycle) == 0 {
		t.Error("a lock is local while another node has the file open")
	}
	b.kill()
	testkit.Eventually(t, "locks are local again", func() bool { return waitsOf(c, 1, cycle) == 0 })
}

// A node that returns after an eviction has files open without a token. Its lock waits until the server has those that
// another node has granted by itself. The returning client is of a release that knows nothing of this.
func TestLocalLockBesideEvictedNode(t *testing.T) {
	for name, test := range map[string]struct {
		steps []Step
		want  unix.Errno
	}{
		"delivered":   {[]Step{Mend(1)}, unix.EAGAIN},
		"claimed":     {[]Step{Cut(1), Mend(1)}, unix.EAGAIN},
		"holder dead": {[]Step{Evict(1), Cut(1), Mend(1)}, 0},
		"cancelled":   {nil, unix.EINTR},
	} {
		t.Run(name, func(t *testing.T) {
			c := startCounted(t, Options{Nodes: 1})
			testkit.WriteFile(t, c.Export+"/f", "", 0o644)
			file := dialStray(t, c).join(1, 0).find("f")
			c.Do(Evict(strayNode))
			a := newActor(t, c.Dir(1))
			c.Do(Silence(1))
			defer c.Do(Mend(1))
			a.do("lock(f, F_WRLCK)", "ok")

			s := dialStray(t, c).join(2, 0, rpc.Held{File: file, Use: rpc.Open})
			s.send(rpc.Request{Op: rpc.SetLock, File: file, Lock: lock.Lock{Type: lock.Write, End: math.MaxInt64}})
			lockTag := s.tag
			s.send(rpc.Request{Op: rpc.Statfs})
			if reply := s.nextAnswer(); reply.Tag == lockTag {
				t.Fatalf("the server has decided without the other node's lock: %v", reply.Errno)
			}
			if c.Do(test.steps...); test.want == unix.EINTR {
				s.send(rpc.Request{Op: rpc.Cancel, Offset: lockTag})
			}
			if reply := s.nextAnswer(); reply.Tag != lockTag || reply.Errno != test.want {
				t.Errorf("request %d: %v, want request %d: %v", reply.Tag, reply.Errno, lockTag, test.want)
			}
		})
	}
}

func (s *stray) nextAnswer() *rpc.Reply {
	s.t.Helper()
	for {
		reply, err := readReply(s.conn)
		if testkit.Must(s.t, err); reply.Kind == rpc.Answer {
			return reply
		}
	}
}

// An older server decides every lock, because it would not defer those of an evicted node.
func TestLocksOfOlderServer(t *testing.T) {
	var calls errgroup.Group
	t.Cleanup(func() { calls.Wait() })
	c, conns := pipedClient(t)
	s := puppet{t, strayOn(t, testkit.Receive(t, "a connection", conns)).conn}
	root := rpc.Entry{File: "\x04root", Attr: rpc.Attr{Ino: 2, Mode: unix.S_IFDIR | 0o755, Nlink: 2}}
	file := rpc.Entry{Name: "f", File: "\x08f", Attr: rpc.Attr{Ino: 3, Mode: unix.S_IFREG | 0o644, Nlink: 1}}
	calls.Go(func() error {
		fd, err := unix.Open(fmt.Sprint("/proc/self/fd/", c.Mount().Fd(), "/f"), unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB)
	})
	for {
		b, err := wire.ReadFrame(s.conn, rpc.MaxData)
		testkit.Must(t, err)
		r, err := rpc.DecodeRequest(b)
		testkit.Must(t, err)
		e := root
		if r.File == file.File || r.Op == rpc.Lookup {
			e = file
		}
		if r.Op == rpc.Acquire {
			e.Token = token.Write
		}
		if r.Op == rpc.SetLock {
			if r.Flags != 0 {
				t.Fatalf("SetLock has the flags %#x", r.Flags)
			}
			s.say(rpc.Answer, r.Tag)
			break
		} else if r.Op != rpc.Claim && r.Op != rpc.Release {
			s.say(rpc.Answer, r.Tag, e)
		}
	}
	s.say(rpc.Answer, s.until(rpc.SetLock).Tag) // the unlock
	testkit.Must(t, calls.Wait())
}
