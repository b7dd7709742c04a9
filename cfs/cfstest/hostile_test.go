package cfstest_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/testkit"
)

// strayNode is the number of a node that has no daemon.
const strayNode = 9

// stray is a client that speaks the protocol by hand, and need not keep its rules.
type stray struct {
	t    *testing.T
	conn net.Conn
	root rpc.Handle
	tag  uint64
}

func withLength(body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
}

func framed(r rpc.Request) []byte { return withLength(append(r.Append(nil), r.Data...)) }

func helloOf(session uint64, flags uint32) rpc.Request {
	return rpc.Request{Op: rpc.Hello, Offset: session, Length: rpc.Version, Flags: flags}
}

func strayOn(t *testing.T, conn net.Conn) *stray {
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(testkit.Patience))
	return &stray{t: t, conn: conn}
}

func dialStray(t *testing.T, c *cfstest.Cluster) *stray {
	conn, err := c.Dial(t.Context(), strayNode)
	testkit.Must(t, err)
	return strayOn(t, conn)
}

// join begins a session, or goes on with it.
func (s *stray) join(session uint64, flags uint32, claims ...rpc.Held) *stray {
	s.t.Helper()
	s.root = s.must(helloOf(session, flags)).Entries[0].File
	s.send(rpc.Request{Op: rpc.Claim, Claims: claims})
	s.must(rpc.Request{Op: rpc.Ready})
	return s
}

func (s *stray) send(r rpc.Request) {
	s.tag++
	r.Tag = s.tag
	s.conn.Write(framed(r)) // the next read tells
}

func readReply(from io.Reader) (*rpc.Reply, error) {
	var size uint32
	if err := binary.Read(from, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(from, b); err != nil {
		return nil, err
	}
	return rpc.DecodeReply(b)
}

// call waits for the answer to a request, and ignores revokes.
func (s *stray) call(r rpc.Request) *rpc.Reply {
	s.t.Helper()
	for s.send(r); ; {
		reply, err := readReply(s.conn)
		if err != nil {
			s.t.Fatalf("operation %d: %v", r.Op, err)
		}
		if reply.Tag == s.tag && (reply.Kind == rpc.Answer || reply.Kind == rpc.Done) {
			return reply
		}
	}
}

func (s *stray) must(r rpc.Request) *rpc.Reply {
	s.t.Helper()
	reply := s.call(r)
	if reply.Errno != 0 {
		s.t.Fatalf("operation %d: %v", r.Op, reply.Errno)
	}
	return reply
}

func (s *stray) refused(r rpc.Request) {
	s.t.Helper()
	if reply := s.call(r); reply.Errno == 0 || len(reply.Data) > 0 {
		s.t.Errorf("%+v is answered by %+v", r, reply)
	}
}

func (s *stray) acquire(file rpc.Handle, mode token.Mode) {
	s.t.Helper()
	s.must(rpc.Request{Op: rpc.Acquire, File: file, Token: mode})
}

// find is the handle of a name in the root. No token is kept.
func (s *stray) find(name string) rpc.Handle {
	s.t.Helper()
	s.acquire(s.root, token.Read)
	file := s.must(rpc.Request{Op: rpc.Lookup, File: s.root, Names: []string{name}}).Entries[0].File
	s.send(rpc.Request{Op: rpc.Release, File: s.root})
	s.send(rpc.Request{Op: rpc.Release, File: file})
	return file
}

// dropped waits for the server to end the connection.
func (s *stray) dropped() {
	s.t.Helper()
	if _, err := io.Copy(io.Discard, s.conn); errors.Is(err, os.ErrDeadlineExceeded) {
		s.t.Fatal("the server keeps the connection")
	}
}

func hasText(t *testing.T, path, want string) {
	t.Helper()
	if text, err := os.ReadFile(path); string(text) != want || err != nil {
		t.Fatalf("%s has %.100q, want %q: %v", path, text, want, err)
	}
}

// The file is put on the disk before any client has looked: with so short a time for revokes, a real client that
// holds a token could be evicted on a busy computer.
func TestUnansweredRevoke(t *testing.T) {
	const revokeTime = 500 * time.Millisecond
	for name, neglect := range map[string]func(*testing.T, *cfstest.Cluster, *stray, rpc.Handle){
		"silent": func(*testing.T, *cfstest.Cluster, *stray, rpc.Handle) {},
		"away":   func(_ *testing.T, _ *cfstest.Cluster, s *stray, _ rpc.Handle) { s.conn.Close() },
		"reads no answers": func(_ *testing.T, _ *cfstest.Cluster, s *stray, file rpc.Handle) {
			for range 100 {
				s.send(rpc.Request{Op: rpc.Read, File: file, Length: rpc.MaxData})
			}
		},
		"connects again and again": func(t *testing.T, c *cfstest.Cluster, _ *stray, file rpc.Handle) {
			again := slices.Concat(framed(helloOf(1, rpc.Resume)),
				framed(rpc.Request{Op: rpc.Claim, Claims: []rpc.Held{{File: file, Token: token.Write}}}),
				framed(rpc.Request{Op: rpc.Ready}))
			done := make(chan struct{})
			t.Cleanup(func() { <-done })
			go func() {
				defer close(done)
				for t.Context().Err() == nil {
					if conn, err := c.Dial(t.Context(), strayNode); err == nil {
						conn.SetDeadline(time.Now().Add(revokeTime / 5))
						conn.Write(again)
						io.Copy(io.Discard, conn)
						conn.Close()
					}
					time.Sleep(10 * time.Millisecond)
				}
			}()
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := cfstest.Start(t, cfstest.Options{Nodes: 1, RevokeTime: revokeTime})
			rest := strings.Repeat(".", rpc.MaxData)
			testkit.WriteFile(t, c.Export+"/f", "old"+rest, 0o644)
			s := dialStray(t, c).join(1, 0)
			file := s.find("f")
			s.acquire(file, token.Write)
			s.must(rpc.Request{Op: rpc.Write, File: file, Data: []byte("new")})
			neglect(t, c, s, file)
			begin := time.Now()
			hasText(t, c.Dir(1)+"/f", "new"+rest)
			if took := time.Since(begin); took < revokeTime {
				t.Errorf("the token is taken away after %v", took)
			}
			s.send(rpc.Request{Op: rpc.Write, File: file, Data: []byte("bad")})
			s.dropped()
			if e := dialStray(t, c).call(helloOf(1, rpc.Resume)).Errno; e != unix.ESTALE {
				t.Errorf("the evicted session is resumed: %v", e)
			}
			hasText(t, c.Export+"/f", "new"+rest)
			dialStray(t, c).join(2, 0).acquire(s.root, token.Read)
		})
	}
}

// A client that keeps a token because it waits for that of a dead one is not evicted with it.
func TestWaiterIsNotEvicted(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: 1, RevokeTime: 4 * time.Second})
	testkit.WriteFile(t, c.Export+"/kept", "", 0o644)
	testkit.WriteFile(t, c.Export+"/wanted", "", 0o644)
	var strays [3]*stray
	for i := range strays {
		conn, err := c.Dial(t.Context(), strayNode+i)
		testkit.Must(t, err)
		strays[i] = strayOn(t, conn).join(1, 0)
	}
	waiter, dead, third := strays[0], strays[1], strays[2]
	kept, wanted := waiter.find("kept"), dead.find("wanted")
	waiter.acquire(kept, token.Write)
	dead.acquire(wanted, token.Write)
	third.send(rpc.Request{Op: rpc.Acquire, File: kept, Token: token.Read})
	third.must(rpc.Request{Op: rpc.Statfs}) // so the older revoke is the waiter's
	waiter.acquire(wanted, token.Write)
	dead.dropped()
}

// fileOps are those that have a File, and an answer.
func fileOps() []rpc.Op {
	return []rpc.Op{rpc.Stat, rpc.Lookup, rpc.List, rpc.Read, rpc.Seek, rpc.Readlink, rpc.Getxattr, rpc.Listxattr,
		rpc.Write, rpc.Setattr, rpc.Fallocate, rpc.Setxattr, rpc.Removexattr, rpc.Link, rpc.Unlink, rpc.Rename}
}

func (s *stray) on(op rpc.Op, file rpc.Handle) rpc.Request {
	r := rpc.Request{Op: op, File: file, Name: "user.x", Names: []string{"f"}, Length: 1, Data: []byte("x")}
	if op.Names() {
		r.Dir, r.ToDir, r.ToName = s.root, s.root, "moved"
	}
	if op == rpc.Unlink || op == rpc.Rename {
		r.Name = "f"
	}
	return r
}

func TestHandlesThatWereNeverGiven(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: 1, FS: "ext4"})
	testkit.WriteFile(t, c.Export+"/f", "text", 0o644)
	s := dialStray(t, c).join(1, 0)
	file := s.find("f")
	made := []rpc.Handle{"\x08", file[:len(file)-1], file + "\x00", strings.Repeat("\x08", 4096)}
	for i := range len(file) {
		b := []byte(file)
		b[i] ^= 4
		made = append(made, string(b))
	}
	// That of the server's own directory, as the kernel has it, with the rest of a good one.
	kernel, _, err := unix.NameToHandleAt(unix.AT_FDCWD, c.Export+"/"+rpc.StateDir, 0)
	testkit.Must(t, err)
	made = append(made, s.root[:2]+string(kernel.Bytes())+s.root[2+kernel.Size():])

	var claims []rpc.Held
	for _, h := range made {
		claims = append(claims, rpc.Held{File: h, Token: token.Write})
	}
	for range 2 {
		s.acquire(s.root, token.Write)
		for _, h := range made {
			for _, op := range append(fileOps(), rpc.Fsync, rpc.SetLock, rpc.TestLock) {
				s.refused(s.on(op, h))
			}
			s.refused(rpc.Request{Op: rpc.Acquire, File: h, Token: token.Read})
			s.refused(rpc.Request{Op: rpc.Create, Dir: h, Name: "new", Mode: unix.S_IFREG})
			s.refused(rpc.Request{Op: rpc.Create, Dir: s.root, Name: "new", File: h, ToName: "0", Mode: unix.S_IFREG})
		}
		// A good handle is not enough without its token, and that to read is not enough to change.
		for _, op := range fileOps() {
			s.refused(s.on(op, file))
		}
		s.acquire(file, token.Read)
		for _, op := range slices.DeleteFunc(fileOps(), func(op rpc.Op) bool { return !op.Changes() }) {
			s.refused(s.on(op, file))
		}
		next := dialStray(t, c)
		next.tag = s.tag
		s = next.join(1, rpc.Resume, claims...)
	}
	c.Do(cfstest.Evict(strayNode))
	if hasText(t, c.Dir(1)+"/f", "text"); !slices.Equal(sortedNames(t, c.Dir(1)), []string{"f"}) {
		t.Errorf("the root has %q", sortedNames(t, c.Dir(1)))
	}
}

// Neither a name nor a symbolic link leads out of the export, or into the server's own directory.
func TestNamesThatLeadAway(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: 1, Twin: true})
	outside := testkit.WriteFile(t, c.Twin+"/outside", "outside", 0o644)
	testkit.WriteFile(t, c.Export+"/f", "text", 0o644)
	testkit.Must(t, errors.Join(os.Symlink(outside, c.Export+"/link"), os.Symlink(c.Twin, c.Export+"/dir")))
	before, err := tree(c.Twin, true)
	testkit.Must(t, err)
	s := dialStray(t, c).join(1, 0)
	file, link, dir := s.find("f"), s.find("link"), s.find("dir")
	for _, h := range []rpc.Handle{s.root, file, link, dir} {
		s.acquire(h, token.Write)
	}
	for _, name := range []string{".", "..", "../twin/new", outside, "dir/outside", "f\x00", rpc.StateDir,
		rpc.StateDir + "/orphans", strings.Repeat("n", 256)} {
		reply := s.call(rpc.Request{Op: rpc.Lookup, File: s.root, Names: []string{name}})
		if len(reply.Entries) > 0 && reply.Entries[0].File != "" {
			t.Errorf("%q is found", name)
		}
		s.refused(rpc.Request{Op: rpc.Create, Dir: s.root, Name: name, Mode: unix.S_IFDIR})
		s.refused(rpc.Request{Op: rpc.Link, Dir: s.root, Name: name, File: file})
		s.refused(rpc.Request{Op: rpc.Unlink, Dir: s.root, Name: name, File: file})
		s.refused(rpc.Request{Op: rpc.Rename, Dir: s.root, Name: "f", File: file, ToDir: s.root, ToName: name})
	}
	s.refused(rpc.Request{Op: rpc.Create, Dir: dir, Name: "new", Mode: unix.S_IFREG})
	s.refused(rpc.Request{Op: rpc.List, File: dir, Length: 10})
	s.refused(rpc.Request{Op: rpc.Read, File: link, Length: 10})
	s.refused(rpc.Request{Op: rpc.Write, File: link, Data: []byte("bad")})
	s.refused(rpc.Request{Op: rpc.Who, Name: "link"})
	for _, flags := range []uint32{rpc.SetSize, rpc.SetMode, rpc.SetUID, rpc.SetMtime} {
		s.call(rpc.Request{Op: rpc.Setattr, File: link, Flags: flags, UID: 7, Time: time.Unix(7, 0)})
	}
	s.call(rpc.Request{Op: rpc.Setxattr, File: link, Name: "trusted.x", Data: []byte("bad")})
	if after, err := tree(c.Twin, true); !slices.Equal(after, before) {
		t.Errorf("outside of the export %q has become %q: %v", before, after, err)
	}
}

func TestCutAndGarbledMessages(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: 1})
	testkit.WriteFile(t, c.Export+"/f", "old", 0o644)
	session := uint64(1)
	file := dialStray(t, c).join(session, 0).find("f")
	writer := func() *stray {
		session++
		s := dialStray(t, c).join(session, 0)
		s.acquire(file, token.Write)
		return s
	}
	write := framed(rpc.Request{Op: rpc.Write, Tag: 100, File: file, Data: []byte("bad")})
	for n := range write {
		s := writer()
		s.conn.Write(write[:n])
		s.conn.(*net.TCPConn).CloseWrite()
		s.dropped()
		c.Alive()
	}
	// What follows a message that makes no sense, or is out of its order, is not carried out.
	for _, bad := range [][]byte{{0, 0, 0, 0}, {0xff, 0xff, 0xff, 0xff}, {0, 0, 0, 2, byte(rpc.Write), 0x80},
		append([]byte{0, 0, 0, 64}, bytes.Repeat([]byte{0xff}, 64)...),
		framed(rpc.Request{}), framed(rpc.Request{Op: 200}), framed(helloOf(1, 0)), framed(rpc.Request{Op: rpc.Ready}),
		framed(rpc.Request{Op: rpc.Claim}), framed(rpc.Request{Op: rpc.Write, Tag: 1 << 63, File: file}),
		framed(rpc.Request{Op: rpc.Write, File: file, Data: make([]byte, rpc.MaxData+1)}),
		framed(rpc.Request{Op: rpc.Lookup, File: file, Names: make([]string, rpc.MaxList+1)}),
	} {
		s := writer()
		s.conn.Write(slices.Concat(bad, write))
		s.dropped()
	}
	for _, first := range [][]byte{write, framed(rpc.Request{Op: rpc.Hello, Length: rpc.Version + 1}),
		slices.Concat(framed(helloOf(session+1, 0)), framed(rpc.Request{Op: rpc.Acquire, File: file, Token: token.Read}))} {
		s := dialStray(t, c)
		s.conn.Write(slices.Concat(first, write))
		s.dropped()
	}
	hasText(t, c.Export+"/f", "old")

	// A change that comes again, after a later one, does not undo that.
	session++
	s := writer()
	first := rpc.Request{Op: rpc.Write, File: file, Data: []byte("one")}
	s.must(first)
	s.must(rpc.Request{Op: rpc.Write, File: file, Data: []byte("two")})
	s.tag -= 2
	s.must(first)
	s.send(rpc.Request{Op: rpc.Leave})
	hasText(t, c.Dir(1)+"/f", "two")
}

// A client ends a connection on which it hears nonsense, and makes another.
func TestGarbledReplies(t *testing.T) {
	_, conns := pipedClient(t)
	reply := func(r rpc.Reply) []byte { return withLength(r.Append(nil)) }
	root, huge := []rpc.Entry{{File: "\x04root"}}, []byte{0xff, 0xff, 0xff, 0xff}
	ready := slices.Concat(reply(rpc.Reply{Kind: rpc.Answer, Entries: root}), reply(rpc.Reply{Kind: rpc.Answer}))
	streams := [][]byte{huge, reply(rpc.Reply{Kind: rpc.Answer}),
		reply(rpc.Reply{Kind: rpc.Answer, Entries: []rpc.Entry{{File: "\x08no directory"}}})}
	for _, bad := range [][]byte{huge, withLength(nil), withLength([]byte{byte(rpc.News), 0x80}),
		reply(rpc.Reply{Kind: 99}), reply(rpc.Reply{Kind: rpc.Answer, Tag: 99}), reply(rpc.Reply{Kind: rpc.Revoke}),
		// These may be late, and are passed over.
		slices.Concat(reply(rpc.Reply{Kind: rpc.Done, Tag: 99}), reply(rpc.Reply{Kind: rpc.Revoke, Entries: root}),
			reply(rpc.Reply{Kind: rpc.Revoke, Entries: []rpc.Entry{{File: "\x08unknown"}}}), huge),
	} {
		streams = append(streams, slices.Concat(ready, bad))
	}
	for _, stream := range streams {
		conn := strayOn(t, testkit.Receive(t, "a connection", conns)).conn
		read := make(chan error)
		go func() { read <- errorOf(io.Copy(io.Discard, conn)) }()
		conn.Write(stream)
		if err := <-read; err != nil {
			t.Fatalf("the client keeps the connection after %x: %v", stream, err)
		}
	}
	testkit.Receive(t, "a connection", conns).Close()
}

// The handle of a file of mke2fs -d does not lead to the next one that has its inode.
func TestHandleWithoutGeneration(t *testing.T) {
	content := t.TempDir()
	testkit.WriteFile(t, content+"/f", "old", 0o644)
	c := cfstest.Start(t, cfstest.Options{Nodes: 1, FS: "ext4", Format: []string{"-d", content}})
	s := dialStray(t, c).join(1, 0)
	file := s.find("f")
	var old, st unix.Stat_t
	testkit.Must(t, errors.Join(unix.Stat(c.Export+"/f", &old), os.Remove(c.Export+"/f")))
	for i := 0; st.Ino < old.Ino; i++ {
		testkit.Must(t, unix.Stat(testkit.WriteFile(t, fmt.Sprint(c.Export, "/", i), "new", 0o644), &st))
	}
	if st.Ino != old.Ino {
		t.Skip("skipped: ext4 has not used the inode again")
	}
	s.refused(rpc.Request{Op: rpc.Acquire, File: file, Token: token.Read})
}
