package rexec

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/surrogate"
	"ssi/vproc/usage"
)

// A process that only represents a command becomes a minimal surrogate (package surrogate) while it waits for the
// reply to its request. The node daemon sends rexecd a length (4 bytes) and a shrinkRequest as JSON. If rexecd replies
// with shrinkDone, the connection then belongs to the hosted caller. If rexecd closes it, the process continues
// unchanged.
//
// The request is sent on only when rexecd traces the caller, because nothing else delays the parent of a killed
// caller. rexecd reports that with shrinkHeld, so that the command starts while the caller shrinks.
const (
	shrinkDone = 1
	shrinkHeld = 2 // only for a shrinkRequest with Overlap
)

// shrinkRequest asks rexecd to turn a caller into a surrogate.
type shrinkRequest struct {
	Caller   protocol.CallerInfo `json:"Charge"`
	Inode    uint64              // inode of the process's pidfd
	UserNS   uint64              // the process's user namespace at the time of its request
	Request  *api.ExecRequest
	Unlocked bool `json:",omitempty"` // the caller is known to have no locks
	Overlap  bool `json:",omitempty"` // the node daemon understands shrinkHeld
}

// maxCmdline is how many bytes of its command line a surrogate keeps. They must fit in a page with other data.
const maxCmdline = 1024

// shrinkStopTime is how long a caller may take to stop.
const shrinkStopTime = 5 * time.Second

// shrinkAttempts is how often rexecd must close the connection before that counts as a refusal, and not as a crash.
const shrinkAttempts = 3

// shrinking is the node daemon's side of a shrinkRequest.
type shrinking struct {
	s        *Server
	pid      int
	text     []byte // the encoded shrinkRequest
	attempts int    // how many are left
	conn     net.Conn
	state    byte // the last byte from conn
}

// newShrinking returns nil if a caller stays as it is.
func (s *Server) newShrinking(call *api.Call, in *api.ExecRequest, req *protocol.Request,
	unlocked bool) (*shrinking, error) {
	peer := &call.Peer
	if in.Small == nil || peer.PID == 0 || surrogate.Is(int(peer.PID)) {
		return nil, nil
	}
	ignored := req.Spec.Ignored
	if req.Spec.Place.PID == 0 { // see readCallerAttributes
		ignored = ignoredBy(call)
	}
	text, err := json.Marshal(shrinkRequest{Inode: req.Session.Inode, UserNS: peer.Privileges.UserNS, Request: in,
		Unlocked: unlocked, Overlap: unlocked, // only a surrogate keeps its locks after SIGKILL
		Caller: protocol.CallerInfo{
			PID: peer.PID, Name: req.Name(), Complaint: *in.Small, Term: in.Term, TTY: req.TTY,
			Ignored: ignored,
			User:    sys.Credentials{UID: peer.UID, GID: peer.GID, Groups: peer.Groups},
			Streams: [3]bool{in.Files&protocol.NoStdin == 0, true, true}}})
	return &shrinking{s: s, pid: int(peer.PID), text: text, attempts: shrinkAttempts}, err
}

// hold waits until rexecd traces the caller or has refused. After an error, the request must not be sent.
func (k *shrinking) hold(ctx context.Context) error { return k.await(ctx, shrinkHeld) }

// finish returns the connection to the hosted caller, or nil if the caller stays as it is. After an error, the caller
// has exited or connects again.
func (k *shrinking) finish() (net.Conn, error) {
	if k == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(k.s.ctx, protocol.OpenTimeout)
	defer cancel()
	if err := k.await(ctx, shrinkDone); err != nil && k.hasLeft() {
		return nil, err
	}
	return k.conn, nil // if rexecd hangs and then shrinks the caller after all, that reconnects
}

// await waits until rexecd has sent state or shrinkDone, or has refused.
func (k *shrinking) await(ctx context.Context, state byte) error {
	for k != nil && k.state != state && k.state != shrinkDone && (k.conn != nil || k.attempts > 0) {
		if k.receive(ctx) {
			continue
		}
		if ctx.Err() != nil || k.hasLeft() || k.s.closing() {
			if k.attempts = 0; ctx.Err() != nil && !k.s.closing() {
				return errno.New(errno.Timeout, "", k.s.c.Node, "rexecd does not answer")
			}
			return errno.New(errno.Unavailable, "", k.s.c.Node, "%w", api.ErrEnded)
		}
	}
	return nil
}

// hasLeft reports whether the caller has exited, or has become a surrogate, which repeats its request.
func (k *shrinking) hasLeft() bool {
	program := proc.Program(k.pid)
	return program == "" || program == surrogate.Name
}

// receive reads the next byte from rexecd, and first begins an attempt if there is none. If it fails, the attempt is
// over.
func (k *shrinking) receive(ctx context.Context) bool {
	conn, err := k.conn, error(nil)
	if conn == nil {
		k.attempts--
		if conn, err = k.s.daemon.dial(protocol.ConnShrink, 0); err != nil {
			return false
		}
	}
	defer context.AfterFunc(k.s.ctx, func() { _ = conn.Close() })()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	if k.conn == nil {
		_, err = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(k.text))), k.text...))
	}
	var b [1]byte
	if err == nil {
		_, err = conn.Read(b[:])
	}
	if !stop() || err != nil {
		_ = conn.Close()
		k.conn, k.state = nil, 0
		return false
	}
	k.conn, k.state = conn, b[0]
	return true
}

// shrink serves a shrinkRequest.
func (ch *callerHost) shrink(conn net.Conn) {
	var head [4]byte
	var o shrinkRequest
	size, err := wire.Prefixed(math.MaxInt).ReadHead(protocol.TimeoutConn{Conn: conn}, head[:])
	if err == nil {
		err = json.NewDecoder(io.LimitReader(protocol.TimeoutConn{Conn: conn}, int64(size))).Decode(&o)
	}
	begun := make(chan *hostedCaller, 1)
	if _ = conn.SetDeadline(time.Time{}); err == nil {
		ch.tasks.Go(func() {
			defer close(begun)
			ch.logRefusal(&o, sys.OnThread(func() error { return ch.shrinkAndTrace(&o, conn, begun) }))
		})
		if h := <-begun; h != nil {
			<-h.ready
			return
		}
	}
	ch.logRefusal(&o, err)
	_ = conn.Close()
}

func (ch *callerHost) logRefusal(o *shrinkRequest, err error) {
	if err != nil {
		ch.log.Debug("cannot shrink a caller to a surrogate", "op", "rexec", "pid", o.Caller.PID, "err", err)
	}
}

// shrinkAndTrace turns the caller into a surrogate, and traces it until it ends. If it sends a hostedCaller to begun,
// that owns node. It must run on a thread of its own.
func (ch *callerHost) shrinkAndTrace(o *shrinkRequest, node net.Conn, begun chan<- *hostedCaller) error {
	sys.GrowStack()
	p, streams, err := ch.freeze(o, node)
	if err != nil {
		return err
	}
	if p.KeepZombie(); o.Overlap {
		_, _ = node.Write([]byte{shrinkHeld}) // on failure the caller reconnects
	}
	first := protocol.Progress{Node: o.Request.Node, Token: [protocol.TokenSize]byte(o.Request.Token)}
	j, err := ch.journals.create(o.Caller, o.Request, first, func(i int) (*os.File, error) { return streams[i], nil })
	if err != nil {
		return errors.Join(err, p.Release())
	}
	j.handoff = surrogate.NewHandoff()
	begun <- ch.begin(j, nil, node)
	if err := ch.execSurrogate(p, o); err != nil && !p.Killed() { // the hosted caller ends a killed one's command
		defer j.handoff.Refuse()
		return errors.Join(err, p.Release())
	}
	j.handoff.Trace(p.GroupStopped())
	runtime.UnlockOSThread() // it has no tracee left, and need not end
	return nil
}

// freeze stops the caller, does what must precede its command, and returns the standard streams that it has.
func (ch *callerHost) freeze(o *shrinkRequest, node net.Conn) (p *inject.Process, streams [3]*os.File, err error) {
	pid := int(o.Caller.PID)
	if err := o.checkWaiting(node); err != nil { // seizing the caller would make its next request fail
		return nil, streams, err
	}
	ctx, cancel := context.WithTimeout(ch.ctx, shrinkStopTime)
	defer cancel()
	spared := usage.Spare(ctx, pid)
	p, err = inject.SeizeForExec(ctx, pid)
	if spared(); err != nil {
		return nil, streams, err
	}
	err = o.checkWaiting(node)
	for i, has := range o.Caller.Streams {
		if fd := 0; has && err == nil {
			fd, err = p.File(i)
			streams[i] = os.NewFile(uintptr(fd), "surrogate stream")
		}
	}
	if err != nil {
		stdio.CloseAll(streams[:]...)
		return nil, streams, errors.Join(err, p.Release())
	}
	if err := image.LeaveUndo(p); err != nil {
		ch.log.Warn("a command does not inherit SEM_UNDO adjustments", "op", "rexec", "pid", pid, "err", err)
	}
	o.Caller.LockedStream = !o.Unlocked && checkUnlocked(pid, 0, 1, 2) != nil
	return p, streams, nil
}

// execSurrogate makes a frozen caller execute the surrogate program.
func (ch *callerHost) execSurrogate(p *inject.Process, o *shrinkRequest) error {
	if err := o.unchanged(); err != nil {
		return err
	}
	program, err := ch.programs.installSurrogate(p.PID)
	if err != nil {
		return err
	}
	words, _ := proc.File(p.PID, "cmdline") // fails only if the process was killed
	return p.Exec(program, protocol.SplitNUL(words[:min(len(words), maxCmdline)]), nil)
}

// checkWaiting fails if the node daemon has abandoned the request, or the caller has exited.
func (o *shrinkRequest) checkWaiting(node net.Conn) error {
	return sys.Control(node.(*net.UnixConn), func(fd int) error {
		pidfd, err := (&protocol.Session{Caller: o.Caller.PID, Inode: o.Inode}).Open()
		if err == nil {
			_ = unix.Close(pidfd)
		}
		if err != nil || sys.Events(fd, unix.POLLRDHUP) != 0 {
			return errors.New("the caller is no longer waiting for a reply")
		}
		return nil
	})
}

// unchanged fails if the process has changed its user or user namespace since its request. Root is about to write in
// its mount namespace, which the owner of a new user namespace could rearrange.
func (o *shrinkRequest) unchanged() error {
	status, _ := proc.File(int(o.Caller.PID), "status") // fails only if the process was killed
	userNS, err := proc.UserNamespace(int(o.Caller.PID))
	users := strings.Fields(string(proc.Field(status, "Uid")))
	if err != nil || userNS != o.UserNS || len(users) < 2 || users[1] != fmt.Sprint(o.Caller.User.UID) {
		return cmp.Or(err, errors.New("the caller's credentials have changed since its request"))
	}
	return nil
}
