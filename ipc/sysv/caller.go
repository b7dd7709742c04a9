package sysv

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/iod"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const (
	// maxMessage is the longest message between nodes, in bytes; kernel.msgmax is 8,192 unless it is raised.
	maxMessage = 8 << 20
	// maxOperations is above any sensible SEMOPM, which is 500 unless it is raised.
	maxOperations = 1 << 16
	// The sizes of struct sembuf, and of the type before the text of a message.
	operationSize, typeSize = sys.OperationSize, 8
)

var (
	errTimeUp    = errors.New("the call timed out")
	errAbandoned = errors.New("the call is left to the kernel")
)

func (s *Service) newRequest(c *gate.Call, who *call.Caller) *Request {
	r := &Request{Seq: c.Seq, Nr: uint32(c.Nr), Args: append([]uint64(nil), c.Args[:5]...)}
	r.identify(who)
	if c.Again { // an earlier role may have made an attempt
		r.Attempt = s.clock.now()
	}
	return r
}

func (r *Request) identify(who *call.Caller) {
	r.Pid, r.Tid, r.Uid, r.Gid, r.Groups, r.Caps = who.PID, who.TID, who.EUID, who.EGID, who.Groups, who.Caps
}

// read gives a request the caller's memory. If that cannot be read the home's kernel says what is wrong first.
func (r *Request) read(c *gate.Call, at uint64, size int) {
	if r.In = make([]byte, size); c.Read(at, r.In) != 0 {
		r.In, r.Fault = nil, true
	}
}

// operate handles semop(2), semtimedop(2), msgsnd(2) and msgrcv(2).
func (s *Service) operate(ctx context.Context, c *gate.Call) {
	who, partial, ok := s.operator(c)
	if !ok {
		return
	}
	r := s.newRequest(c, &who)
	limit, e := s.prepare(c, r)
	if e != 0 {
		c.Fail(e)
		return
	}
	op := &remoteOperation{c: c, r: r, uid: who.UID, partial: partial, limit: limit}
	reply, err := s.route(ctx, c, object{s.kindOf(c.Nr).name, c.Int(0)}, r, func(home id.Node) (*Reply, error) {
		return s.operateAt(ctx, op, home)
	})
	if !op.began.IsZero() && reply.GetValue() == -int64(unix.EINVAL) {
		reply.Value = -int64(unix.EIDRM) // between two attempts
	}
	if !errors.Is(err, errAbandoned) {
		s.conclude(ctx, c, reply, err, c.Args[1])
	}
}

// remoteOperation is a call of operate, which may go to several nodes if its object moves.
type remoteOperation struct {
	c       *gate.Call
	r       *Request
	uid     uint32 // the real one, unless partial is set
	partial bool
	limit   time.Duration
	began   time.Time // when it first had to wait
}

// operateAt sends an operation to one node.
func (s *Service) operateAt(ctx context.Context, op *remoteOperation, home id.Node) (reply *Reply, err error) {
	c, r := op.c, op.r
	if err := s.flushFor(ctx, c, home); err != nil {
		return nil, err
	}
	tried := false
	if op.partial {
		if reply, tried, err = s.tryPartial(ctx, c, home, r); err == nil && !reply.GetDone() {
			who, ok := c.Caller()
			if !ok {
				return nil, errAbandoned
			}
			r.identify(&who)
			op.uid, op.partial = who.UID, false
		}
	}
	if !tried {
		reply, err = s.askFor(ctx, c, home, methodTry, r)
	}
	if err != nil || reply.GetDone() {
		return reply, err
	}
	waiting, end, e := c.Wait(ctx, op.uid)
	if e != 0 {
		return &Reply{Done: true, Value: -int64(e)}, nil
	}
	defer end()
	if op.began.IsZero() {
		op.began = time.Now()
	}
	waiting, cancel := context.WithTimeoutCause(waiting, op.limit-time.Since(op.began), errTimeUp)
	defer cancel()
	defer s.watched.caller(r.GetPid(), home, cancel)()
	if !c.Waits() { // it has ended before a flush could know of this call
		return nil, errAbandoned
	}
	return s.await(ctx, waiting, c, home, r)
}

// flushFor is like watched.flushFor, but outlasts network outages for as long as c waits.
func (s *Service) flushFor(ctx context.Context, c *gate.Call, home id.Node) error {
	for outages := s.host.WatchOutages(home); ; {
		if err := s.watched.flushFor(ctx, home); err == nil || !outages.Survived(ctx, c.Waits) {
			return err
		}
	}
}

// prepare reads what an operation needs, and how long it may wait.
func (s *Service) prepare(c *gate.Call, r *Request) (limit time.Duration, e unix.Errno) {
	limit = math.MaxInt64
	switch size := c.Args[2]; c.Nr {
	case unix.SYS_MSGRCV:
	case unix.SYS_MSGSND:
		if size > maxMessage {
			return 0, unix.EINVAL
		}
		if r.read(c, c.Args[1], typeSize+int(size)); r.GetFault() {
			return 0, unix.EFAULT
		}
	default:
		if c.Nr == unix.SYS_SEMTIMEDOP && c.Args[3] != 0 {
			if limit, e = timeLimit(c, c.Args[3]); e != 0 {
				return 0, e
			}
		}
		if uint32(size) > maxOperations {
			return 0, unix.E2BIG
		}
		r.read(c, c.Args[1], int(uint32(size))*operationSize)
	}
	return limit, 0
}

func timeLimit(c *gate.Call, at uint64) (time.Duration, unix.Errno) {
	var b [16]byte // struct timespec
	if e := c.Read(at, b[:]); e != 0 {
		return 0, e
	}
	seconds, nanos := int64(binary.NativeEndian.Uint64(b[:])), binary.NativeEndian.Uint64(b[8:])
	if seconds < 0 || nanos >= uint64(time.Second) {
		return 0, unix.EINVAL
	}
	return time.Duration(min(seconds, math.MaxInt64/int64(time.Second)-1))*time.Second + time.Duration(nanos), 0
}

// control handles semctl(2), msgctl(2) and shmctl(2).
func (s *Service) control(ctx context.Context, c *gate.Call) {
	k := s.kindOf(c.Nr)
	identifier, command, at := c.Int(0), c.Int(k.command), c.Args[k.command+1]
	byIndex := command == k.stat || command == k.statAny
	if byIndex {
		identifier = s.indexes.identifier(c.TID, k, identifier)
	}
	o := object{k.name, identifier}
	here := s.places.atHome(o)
	info := command == call.IPCInfo || command == k.info
	if counts(c.Nr, command) && o.home() != 0 {
		if c.Aside(); here {
			if !s.awaitWaiters(iod.WithCaller(ctx, c.MayWait), identifier) && ctx.Err() == nil {
				c.Fail(unix.EIO)
			}
			return
		}
	}
	if identifier < 0 || here && !info && !s.corrects(k, identifier, byIndex) {
		return
	}
	who, ok := c.Caller()
	if !ok {
		return
	} else if info {
		s.info(iod.WithCaller(ctx, c.MayWait), c, k, command)
		return
	}
	r := s.newRequest(c, &who)
	r.Args[0] = uint64(identifier)
	reply, err := s.route(ctx, c, o, r, func(home id.Node) (*Reply, error) {
		if err := s.flushFor(ctx, c, home); err != nil {
			return nil, err
		}
		switch {
		case command == unix.IPC_SET:
			r.read(c, at, k.size)
		case c.Nr == unix.SYS_SEMCTL && command == call.SetAll:
			set, err := s.describeSet(iod.WithCaller(ctx, c.MayWait), home, r)
			if err != nil || set.GetMoved() {
				return set, err
			}
			r.read(c, at, 2*countOf(set.GetOut()))
		}
		return s.askFor(ctx, c, home, methodTry, r)
	})
	s.conclude(ctx, c, reply, err, at)
}

// describeSet asks for the description of the set of a request.
func (s *Service) describeSet(ctx context.Context, home id.Node, r *Request) (*Reply, error) {
	args := []uint64{r.GetArgs()[0], 0, call.SemStatAny, 0, 0} // that needs no right
	var reply Reply
	err := s.host.Call(ctx, home, methodTry, &Request{Nr: unix.SYS_SEMCTL, Args: args}, &reply)
	return &reply, err
}

// countOf is sem_nsems of a struct semid64_ds, or 0 without one.
func countOf(description []byte) int {
	if len(description) < offSemCount+4 {
		return 0
	}
	return int(min(binary.NativeEndian.Uint32(description[offSemCount:]), maxMessage/2))
}

// ask has the home make a call that does not wait. It is not done if it would have to.
func (s *Service) ask(ctx context.Context, home id.Node, method string, r *Request) (reply *Reply, err error) {
	reply = &Reply{}
	err = s.host.Try(ctx, home, func(ctx context.Context) error {
		if r.GetAttempt() != 0 {
			if err := s.host.Transport.Call(ctx, home, methodSettle, r.head(), reply); err != nil || reply.GetDone() {
				return err
			}
		}
		r.Attempt = s.clock.now()
		return s.host.Transport.Call(ctx, home, method, r, reply)
	})
	return reply, err
}

// askFor is like ask, but outlasts network outages for as long as c waits.
func (s *Service) askFor(ctx context.Context, c *gate.Call, home id.Node, method string, r *Request) (*Reply, error) {
	outages := s.host.WatchOutages(home)
	reply, err := s.ask(ctx, home, method, r)
	for err != nil && outages.Survived(ctx, c.Waits) {
		if err = s.host.Call(ctx, home, methodSettleLate, r.head(), reply); err == nil && !reply.GetDone() {
			reply, err = s.ask(ctx, home, method, r)
		}
	}
	return reply, err
}

// await has the home make a call that waits. If waiting ends before it is done, the error is the cause of that.
func (s *Service) await(ctx, waiting context.Context, c *gate.Call, home id.Node, r *Request) (*Reply, error) {
	waiting, cancel := context.WithCancelCause(waiting)
	defer cancel(nil)
	life := s.host.Life(home)
	defer context.AfterFunc(life, func() { cancel(iod.ErrGone) })()
	for waiting.Err() == nil {
		reply := &Reply{}
		r.Attempt = s.clock.now()
		err := s.host.Transport.Stream(waiting, home, methodWait, r, func(b []byte) error {
			return proto.Unmarshal(b, reply)
		})
		switch {
		case reply.GetDone():
			return reply, nil
		case errno.Is(err, errno.Full):
			return nil, err
		case life.Err() != nil:
			return nil, iod.ErrGone
		}
		outages := s.host.WatchOutages(home)
		err = s.host.Call(ctx, home, methodSettle, r.head(), reply)
		for err != nil && outages.Survived(ctx, c.Waits) {
			err = s.host.Call(ctx, home, methodSettleLate, r.head(), reply)
		}
		if err != nil || reply.GetDone() {
			return reply, err
		}
	}
	return nil, context.Cause(waiting)
}

// head is what Settle needs of a request.
func (r *Request) head() *Request {
	return &Request{Seq: r.GetSeq(), Attempt: r.GetAttempt(), Uid: r.GetUid()}
}

// clock reads sys.Monotonic without a system call. It numbers the attempts, also those of the next daemon.
type clock struct {
	base  int64
	began time.Time // is later than base, so the clock is never ahead
}

func newClock() clock { return clock{sys.Monotonic(), time.Now()} }

func (c clock) now() uint64 { return uint64(c.base + int64(time.Since(c.began))) }

// conclude answers a call with what came of it. What it has written goes to the address out.
func (s *Service) conclude(ctx context.Context, c *gate.Call, reply *Reply, err error, out uint64) {
	switch value := reply.GetValue(); {
	case err != nil:
		s.fail(ctx, c, err)
	case value < 0:
		c.Fail(unix.Errno(-value))
	default:
		c.Answer(value, c.Write(out, reply.GetOut()))
	}
}

// fail answers a call that has no result.
func (s *Service) fail(ctx context.Context, c *gate.Call, err error) {
	switch {
	case ctx.Err() != nil: // it is for the next role
	case errors.Is(err, context.Canceled) && !c.Waits():
	case errors.Is(err, errTimeUp):
		c.Fail(unix.EAGAIN)
	case errors.Is(err, gate.ErrInterrupted) && (c.Nr == unix.SYS_MSGSND || c.Nr == unix.SYS_MSGRCV):
		c.Fail(gate.RestartUnhandled) // as ipc/msg.c
	case errors.Is(err, gate.ErrInterrupted):
		c.Fail(unix.EINTR)
	case errors.Is(err, iod.ErrGone):
		c.Fail(unix.EIDRM)
	case errors.Is(err, iod.ErrAbsent):
		c.Fail(unix.EINVAL)
	case errno.Is(err, errno.Full):
		c.Fail(unix.ENOMEM)
	default:
		s.host.Log.Warn("a System V IPC call failed", "op", "sysv", "call", c.Nr, "tid", c.TID, "err", err)
		c.Fail(unix.EIO)
	}
}
