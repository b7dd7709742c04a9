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
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// A process that only represents a command becomes a minimal surrogate (package surrogate) while it waits for the
// reply to its request. The node daemon sends rexecd a length (4 bytes) and a shrinkRequest as JSON. If rexecd replies
// with a byte, the connection then belongs to the hosted caller. If rexecd closes it, the process continues unchanged.
// The request is sent on only afterwards, because nothing delays the parent of a killed caller that is not hosted.

// shrinkRequest asks rexecd to turn a caller into a surrogate.
type shrinkRequest struct {
	Caller   protocol.CallerInfo `json:"Charge"`
	Inode    uint64              // inode of the process's pidfd
	UserNS   uint64              // the process's user namespace at the time of its request
	Request  *api.ExecRequest
	Unlocked bool `json:",omitempty"` // the caller is known to have no locks
}

// maxCmdline is how many bytes of its command line a surrogate keeps. They must fit in a page with other data.
const maxCmdline = 1024

// shrinkAttempts is how often rexecd must close the connection before that counts as a refusal, and not as a crash.
const shrinkAttempts = 3

// shrink asks rexecd to host a caller, and waits for it until ctx ends. It returns the connection to the hosted
// caller, or nil if the caller stays as it is. After an error, the request must not be sent.
func (s *Server) shrink(ctx context.Context, call *api.Call, in *api.ExecRequest, req *protocol.Request,
	unlocked bool) (net.Conn, error) {
	peer := &call.Peer
	if in.Small == nil || peer.PID == 0 || surrogate.Is(int(peer.PID)) {
		return nil, nil
	}
	o := shrinkRequest{Inode: req.Session.Inode, UserNS: peer.Privileges.UserNS, Request: in, Unlocked: unlocked,
		Caller: protocol.CallerInfo{
			PID: peer.PID, Name: req.Name(), Complaint: *in.Small, Term: in.Term, TTY: req.TTY,
			Ignored: ignoredBy(call),
			User:    sys.Credentials{UID: peer.UID, GID: peer.GID, Groups: peer.Groups},
			Streams: [3]bool{in.Files&protocol.NoStdin == 0, true, true}}}
	text, err := json.Marshal(o)
	if err != nil {
		return nil, err
	}
	for range shrinkAttempts {
		if conn := s.requestShrink(ctx, text); conn != nil {
			return conn, nil
		} else if ctx.Err() != nil {
			return nil, errno.New(errno.Timeout, "", s.c.Node, "rexecd does not answer")
		}
		// A caller that has become a surrogate repeats its request.
		if program := proc.Program(int(peer.PID)); program == "" || program == surrogate.Name || s.closing() {
			return nil, errno.New(errno.Unavailable, "", s.c.Node, "%w", api.ErrEnded)
		}
	}
	return nil, nil
}

// requestShrink sends an encoded shrinkRequest. It returns nil unless rexecd accepts it.
func (s *Server) requestShrink(ctx context.Context, text []byte) net.Conn {
	conn, err := s.daemon.dial(protocol.ConnShrink, 0)
	if err != nil {
		return nil
	}
	defer context.AfterFunc(s.ctx, func() { _ = conn.Close() })()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	if _, err = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...)); err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	if !stop() || err != nil {
		_ = conn.Close()
		return nil
	}
	return conn
}

// shrink serves a shrinkRequest.
func (ch *callerHost) shrink(conn net.Conn) {
	var head [4]byte
	var o shrinkRequest
	size, err := wire.Prefixed(math.MaxInt).ReadHead(protocol.TimeoutConn{Conn: conn}, head[:])
	if err == nil {
		err = json.NewDecoder(io.LimitReader(protocol.TimeoutConn{Conn: conn}, int64(size))).Decode(&o)
	}
	var j *journal
	if err == nil {
		err = sys.OnThread(func() (err error) { j, err = ch.shrinkFrozen(&o, conn); return err })
	}
	if err != nil {
		ch.log.Debug("cannot shrink a caller to a surrogate", "op", "rexec", "pid", o.Caller.PID, "err", err)
		_ = conn.Close()
		return
	}
	_ = conn.SetDeadline(time.Time{})
	ch.start(j, conn)
}

func (ch *callerHost) shrinkFrozen(o *shrinkRequest, node net.Conn) (j *journal, err error) {
	pid := int(o.Caller.PID)
	if err := o.checkWaiting(node); err != nil { // seizing the caller would make its next request fail
		return nil, err
	}
	p, err := image.Seize(ch.ctx, pid, nil)
	if err != nil {
		return nil, err
	}
	var program string
	if err = cmp.Or(o.checkWaiting(node), o.unchanged()); err == nil {
		if err := image.LeaveUndo(p); err != nil {
			ch.log.Warn("a command does not inherit SEM_UNDO adjustments", "op", "rexec", "pid", pid, "err", err)
		}
		o.Caller.LockedStream = !o.Unlocked && checkUnlocked(pid, 0, 1, 2) != nil
		program, err = ch.programs.installSurrogate(pid)
	}
	if err == nil {
		j, err = ch.journals.createFor(p, o.Caller, o.Request,
			protocol.Progress{Node: o.Request.Node, Token: [protocol.TokenSize]byte(o.Request.Token)})
	}
	if err != nil {
		return nil, errors.Join(err, p.Release())
	}
	words, _ := proc.File(pid, "cmdline") // fails only if the process was killed
	if err := p.Exec(program, protocol.SplitNUL(words[:min(len(words), maxCmdline)]), nil); err != nil {
		j.drop()
		return nil, errors.Join(err, p.Release())
	}
	_ = p.Detach() // fails only if the process was killed
	return j, nil
}

// checkWaiting fails if the node daemon has abandoned the request, or the caller has exited.
func (o *shrinkRequest) checkWaiting(node net.Conn) error {
	return sys.Control(node.(*net.UnixConn), func(fd int) error {
		if sys.Events(fd, unix.POLLRDHUP) != 0 ||
			protocol.CallerState(protocol.Session{Caller: o.Caller.PID, Inode: o.Inode}) == protocol.CallerGone {
			return errors.New("the caller is no longer waiting for a reply")
		}
		return nil
	})
}

// unchanged fails if the process has changed its user or user namespace since its request. Root is about to write in
// its mount namespace, which the owner of a new user namespace could rearrange.
func (o *shrinkRequest) unchanged() error {
	status, _ := proc.File(int(o.Caller.PID), "status") // fails only if the process was killed
	theirs, err := proc.PrivilegesOf(int(o.Caller.PID))
	users := strings.Fields(string(proc.Field(status, "Uid")))
	if err != nil || theirs.UserNS != o.UserNS || len(users) < 2 || users[1] != fmt.Sprint(o.Caller.User.UID) {
		return cmp.Or(err, errors.New("the caller's credentials have changed since its request"))
	}
	return nil
}
