package mqueue

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// testNode owns all handles in these tests.
const testNode = 2

// testHome is a home with one unlinked queue that has room for two messages.
type testHome struct {
	*home
	t *testing.T
}

// newTestHome creates a home with the handles "r", "w" and "rw", named after their access modes.
func newTestHome(t *testing.T) testHome {
	name := fmt.Appendf(nil, "ssi-test-%d\x00", os.Getpid())
	attr, err := binary.Append(nil, binary.NativeEndian, [8]int64{1: 2, 2: 16})
	testkit.Must(t, err)
	fd, e := execute(nil, sys.Call{Nr: unix.SYS_MQ_OPEN, Args: [6]uint64{1: unix.O_CREAT | unix.O_EXCL, 2: 0o600},
		Mem: []sys.Memory{{Arg: 0, Data: name}, {Arg: 3, Data: attr}}})
	if e != 0 {
		t.Fatalf("mq_open: %v", e)
	}
	defer func() { _ = unix.Close(int(fd)) }()
	if _, e := byName(nil, unix.SYS_MQ_UNLINK, name, 0); e != 0 {
		t.Fatalf("mq_unlink: %v", e)
	}
	shelf, err := keeper.NewShelf()
	testkit.Must(t, err)
	s := &home{shelf: shelf, life: func(id.Node) context.Context { return t.Context() },
		handles: map[string]*handle{}, armed: map[uint64]*handle{}, byFD: map[int]*handle{}}
	for name, access := range map[string]uint32{"r": unix.O_RDONLY, "w": unix.O_WRONLY, "rw": unix.O_RDWR} {
		if e := s.copy(int(fd), &Kept{Handle: name, Node: testNode, Access: access}); e != 0 {
			t.Fatalf("open handle %s: %v", name, e)
		}
	}
	return testHome{s, t}
}

// expect executes a request, and checks its error and the number of messages left in the queue.
func (s testHome) expect(r *Request, errno unix.Errno, messages int64) *Reply {
	s.t.Helper()
	reply, err := s.do(testNode, r)
	if err != nil || unix.Errno(reply.Errno) != errno || reply.GetState().GetMessages() != messages {
		s.t.Fatalf("%v: got %v, %v; want errno %d and %d messages", r, reply, err, errno, messages)
	}
	return reply
}

func TestRepeatedRequestRunsOnce(t *testing.T) {
	s := newTestHome(t)
	s.expect(&Request{Op: Op_SEND, Handle: "w", Call: 1, Message: []byte("low")}, 0, 1)
	for range 2 {
		s.expect(&Request{Op: Op_SEND, Handle: "w", Call: 2, Message: []byte("high"), Priority: 5}, 0, 2)
	}
	third := &Request{Op: Op_SEND, Handle: "w", Call: 3, Message: []byte("third")}
	s.expect(third, unix.EAGAIN, 2)
	for range 2 {
		if r := s.expect(&Request{Op: Op_RECEIVE, Handle: "r", Call: 4}, 0, 1); string(r.Message) != "high" || r.Priority != 5 {
			t.Errorf("received %v", r)
		}
	}
	s.expect(third, 0, 2) // a failed request may be retried
}

// A restarted daemon repeats a call only if it had no effect, wherever the previous daemon was killed.
func TestRepeatedRequestAfterRestart(t *testing.T) {
	s := newTestHome(t)
	send := func(call uint64) *Request {
		return &Request{Op: Op_SEND, Handle: "rw", Call: call, Message: []byte("x")}
	}
	receive := &Request{Op: Op_RECEIVE, Handle: "rw", Call: 2}
	s.expect(send(1), 0, 1)
	s.expect(receive, 0, 0)
	const oldVersion, notStarted, helperKilled = 3, 4, 5
	s.handles["rw"].kept.Calls = append(s.handles["rw"].kept.Calls, oldVersion)
	for _, call := range []uint64{notStarted, helperKilled} {
		h := s.handles["rw"]
		o, err := h.outcomeFor(call)
		testkit.Must(t, err)
		if h.kept.Calls = append(h.kept.Calls, call); call == helperKilled {
			sys.StoreKept(o[offStarted:], 1)
		}
		q, err1 := openQueue(unix.AT_FDCWD, ownPath(h.fd))
		record, err2 := sys.Dup(h.record)
		testkit.Must(t, errors.Join(h.save(), err1, err2))
		s = newTestHome(t)
		s.expect(&Request{Op: Op_CLOSE, Handle: "rw"}, 0, 0)
		s.inherit([]*os.File{q.file, record})
	}
	s.expect(send(1), 0, 0)
	if got := s.expect(receive, 0, 0); string(got.Message) != "x" {
		t.Errorf("received %v", got)
	}
	s.expect(send(oldVersion), unix.EIO, 0)
	s.expect(send(helperKilled), unix.EIO, 0)
	s.expect(send(notStarted), 0, 1)
}

func TestInvalidRequests(t *testing.T) {
	s := newTestHome(t)
	s.expect(&Request{Op: Op_SEND, Handle: "r", Message: []byte("x")}, unix.EBADF, 0)
	s.expect(&Request{Op: Op_RECEIVE, Handle: "w"}, unix.EBADF, 0)
	s.expect(&Request{Op: Op_STAT, Handle: "missing"}, unix.EIO, 0)
	s.expect(&Request{Op: Op_SEND, Handle: "w", Message: make([]byte, 17), Sent: 2}, unix.EMSGSIZE, 0)
	if _, err := s.do(testNode, &Request{Op: Op_STAT, Handle: "w", Sent: 1}); err == nil {
		t.Error("accepted a request that a newer one had overtaken")
	}
	if reply, err := s.do(testNode+1, &Request{Op: Op_STAT, Handle: "r"}); err != nil || !reply.Unknown {
		t.Errorf("another node's handle: got %v, %v", reply, err)
	}
}

// The kernel cancels a registration when the daemon closes any descriptor of the queue.
func TestNotificationSurvivesCloseOfOtherHandle(t *testing.T) {
	s := newTestHome(t)
	s.expect(&Request{Op: Op_ARM, Handle: "r"}, 0, 0)
	s.expect(&Request{Op: Op_ARM, Handle: "rw"}, unix.EBUSY, 0)
	s.expect(&Request{Op: Op_CLOSE, Handle: "rw"}, 0, 0)
	s.expect(&Request{Op: Op_SEND, Handle: "w", Message: []byte("x"), Who: &Who{Pid: 77}}, 0, 1)
	if state := s.expect(&Request{Op: Op_STAT, Handle: "r"}, 0, 1).State; state.Armed || state.Fired.GetPid() != 77 {
		t.Errorf("got %v, want a notification from process 77", state)
	}
}

func TestHelperDoesNotStart(t *testing.T) {
	o := make(outcome, pageSize)
	o.assign(1)
	invalid := &Who{Uid: 1<<32 - 1}
	if e := unix.Errno(o.execute(invalid, sys.Call{Nr: unix.SYS_SCHED_YIELD}).Errno); e != unix.ENOMEM {
		t.Errorf("got %v, want ENOMEM", e)
	}
}
