package rexec

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
)

// A process that does nothing but stand for a command becomes a surrogate (package surrogate) while it waits for the
// answer to its request. The role node sends the role rexecd a shrinking as JSON, after its length in 4 bytes. If that
// answers with a byte, the connection is the caller's from then on; if it closes, the process goes on as it is.

// shrinking is that message.
type shrinking struct {
	Charge  charge `json:"Charge"`
	Inode   uint64 // of the pidfd of the process
	UserNS  uint64 // that it had when it asked
	Request *api.ExecRequest
}

// maxWords is how many bytes of its command line a surrogate keeps: they share a page.
const maxWords = 1024

// shrink returns the connection to the caller of a request if that is the role rexecd now; else nil.
func (s *Server) shrink(peer *api.Peer, in *api.ExecRequest, req *request) net.Conn {
	if in.Small == nil || req.spec.Place.PID == 0 || !s.daemon.connected() {
		return nil
	}
	o := shrinking{Inode: req.bond.Inode, UserNS: peer.Privileges.UserNS, Request: in, Charge: charge{
		PID: peer.PID, Name: req.name(), Complaint: *in.Small, Term: in.Term, TTY: req.tty, Ignored: req.spec.Ignored,
		User:    sys.Credentials{UID: peer.UID, GID: peer.GID, Groups: peer.Groups},
		Streams: [3]bool{in.Files&noStdin == 0, true, true}}}
	text, err := json.Marshal(o)
	if err != nil {
		return nil
	}
	conn, err := s.daemon.dial(forShrinking, 0)
	if err != nil {
		return nil
	}
	// If it is made a surrogate later than that, it has stood still since, and its caller connects anew.
	_ = conn.SetDeadline(time.Now().Add(noteTime))
	if _, err = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...)); err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	if err != nil || conn.SetDeadline(time.Time{}) != nil {
		_ = conn.Close()
		return nil
	}
	return conn
}

// shrink serves a shrinking.
func (d *callerHost) shrink(conn net.Conn) {
	var size uint32
	var o shrinking
	err := binary.Read(lively{conn}, binary.BigEndian, &size)
	if err == nil {
		err = json.NewDecoder(io.LimitReader(lively{conn}, int64(size))).Decode(&o)
	}
	var j *journal
	if err == nil {
		err = sys.OnThread(func() (err error) { j, err = d.shrinkFrozen(&o, conn); return err })
	}
	if err != nil {
		d.log.Debug("a caller stays as large as it is", "op", "rexec", "pid", o.Charge.PID, "err", err)
		_ = conn.Close()
		return
	}
	_ = conn.SetDeadline(time.Time{})
	_, _ = conn.Write([]byte{1}) // else it connects anew
	d.hold(j, nil, o.Request, conn)
}

func (d *callerHost) shrinkFrozen(o *shrinking, node net.Conn) (j *journal, err error) {
	pid := int(o.Charge.PID)
	p, err := image.Seize(d.ctx, pid, nil)
	if err != nil {
		return nil, err
	}
	waits := sys.Control(node.(*net.UnixConn), func(fd int) error {
		if sys.Events(fd, unix.POLLRDHUP) != 0 || callerIs(bond{Caller: o.Charge.PID, Inode: o.Inode}) == callerGone {
			return errors.New("it has been answered")
		}
		return nil
	})
	var program string
	if err = cmp.Or(waits, o.unchanged()); err == nil {
		if err := image.LeaveUndo(p); err != nil {
			d.log.Warn("a command does not inherit SEM_UNDO adjustments", "op", "rexec", "pid", pid, "err", err)
		}
		err = checkUnlocked(pid, 0, 1, 2) // a surrogate closes its standard streams
	}
	if err == nil {
		program, err = d.programs.offerSurrogate(pid)
	}
	if err == nil {
		j, err = d.journals.newJournal(p, o.Charge, progress{Node: o.Request.Node, Token: [tokenSize]byte(o.Request.Token)})
	}
	if err != nil {
		return nil, errors.Join(err, p.Release())
	}
	words, _ := proc.File(pid, "cmdline") // else it was killed
	if err := p.Exec(program, splitNUL(words[:min(len(words), maxWords)]), nil); err != nil {
		j.drop()
		return nil, errors.Join(err, p.Release())
	}
	_ = p.Detach() // else it was killed
	return j, nil
}

// unchanged fails if the process has become another user's since its request, or has made a user namespace: root is
// going to write in its mounts, and in that one its user arranges them.
func (o *shrinking) unchanged() error {
	status, _ := proc.File(int(o.Charge.PID), "status") // else it was killed
	its, err := proc.PrivilegesOf(int(o.Charge.PID))
	users := strings.Fields(string(proc.Field(status, "Uid")))
	if err != nil || its.UserNS != o.UserNS || len(users) < 2 || users[1] != fmt.Sprint(o.Charge.User.UID) {
		return cmp.Or(err, errors.New("it has other rights than when it asked"))
	}
	return nil
}
