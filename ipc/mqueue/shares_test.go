package mqueue

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The home of a queue charges each handle to the user who opened it.
func TestHandleShares(t *testing.T) {
	testkit.NeedRoot(t, "opens a queue as other users")
	s := newTestHome(t)
	name := fmt.Appendf(nil, "ssi-test-shares-%d", os.Getpid())
	fd, e := execute(nil, sys.Call{Nr: unix.SYS_MQ_OPEN, Args: [6]uint64{1: unix.O_CREAT | unix.O_EXCL},
		Mem: []sys.Memory{{Arg: 0, Data: append(name, 0)}}})
	if e != 0 {
		t.Fatalf("mq_open: %v", e)
	}
	defer func() {
		_, _ = byName(nil, unix.SYS_MQ_UNLINK, name, 0)
		_ = unix.Close(int(fd))
	}()
	testkit.Must(t, unix.Fchmod(int(fd), 0o666))
	open := func(uid uint32, handle string, want unix.Errno) {
		t.Helper()
		s.expect(&Request{Op: Op_OPEN, Name: name, Handle: handle, Who: &Who{Uid: uid, Euid: uid}}, want, 0)
	}

	open(5001, "first", 0)
	for i := range 1023 { // a copy is charged to the same user, and is faster than an open
		s.expect(&Request{Op: Op_COPY, Name: []byte("first"), Handle: fmt.Sprint(i)}, 0, 0)
	}
	open(5001, "one more", unix.ENFILE)
	open(5002, "other user", 0)
	open(0, "root", 0)
	s.expect(&Request{Op: Op_CLOSE, Handle: "first"}, 0, 0)
	open(5001, "one more", 0)
}

// The node that uses a queue charges each mirror to its user. The mirrors in this test have no FIFO, so one that fits
// into its user's share fails in the next step, with ENOENT.
func TestMirrorShares(t *testing.T) {
	q := &Queues{host: &iod.Host{Self: 1}, ctx: t.Context()}
	add := func(uid uint32, want unix.Errno) {
		t.Helper()
		if err := q.add(&mirror{home: testNode, user: uid, handle: "missing"}); !errors.Is(err, want) {
			t.Errorf("user %d: %v, want %v", uid, err, want)
		}
	}
	for range 1024 {
		q.users.Take(5001, maxOpen, maxUserOpen)
	}
	add(5001, unix.ENFILE)
	add(5002, unix.ENOENT)
	add(0, unix.ENOENT)
	q.remove(&mirror{user: 5001})
	for range 2 { // a failure is refunded
		add(5001, unix.ENOENT)
	}
}
