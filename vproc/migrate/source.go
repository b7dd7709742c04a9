package migrate

import (
	"cmp"
	"io"
	"net"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/steer"
)

// source is the state of one process that migrates away from this node.
type source struct {
	order
	memory
	interrupted func()     // for inject.Seize
	running     func()     // if set, is called after the commit, when the copy runs
	daemon      *orderConn // in rexecd, the connection on which the order arrived
	files       *steer.Departure
	stream      protocol.TimeoutConn
	lineage     []int32         // the ancestors, oldest first, then the process itself
	p           *inject.Process // set while the process is frozen here
	record      *keeper.Record  // set while it is parked
	route       route
	tree        []*image.Child  // for a member of a job, all members
	recalled    int32           // for a member of a recall, its root
	members     []api.Migration // in the node daemon, the results for a job
	confirmed   bool            // the target has reported that the copy runs
	guessed     bool            // see openEarly
	guess       *guess          // nil unless it was sent
	prefix      []byte          // precedes the next head of an image
	survey      *image.Survey
	snapshot    *image.Snapshot
	lateSignals [][]byte // see Snapshot.Later
	replies     protocol.FrameReader
	began       time.Time
	result      api.Migration
}

func (m *source) setStream(conn net.Conn) {
	protocol.GrowSendBuffer(conn)
	m.stream = protocol.TimeoutConn{Conn: conn}
	m.replies.R = m.stream
}

// hangUp waits until the target has finished with the process, so that a new migration can follow at once.
func (m *source) hangUp() {
	if m.stream.Conn == nil {
		return
	}
	protocol.CloseWrite(m.stream.Conn)
	_ = m.stream.SetReadDeadline(time.Now().Add(protocol.GraceTimeout))
	_, _ = io.Copy(io.Discard, m.stream.Conn)
}

// goesHome reports whether the process will replace its surrogate.
func (m *source) goesHome() bool { return !m.Job && m.To == m.PID.Home() }

// stoppedLate reports whether a signal has stopped the process, and its snapshot does not say so.
func (m *source) stoppedLate() bool { return m.p.GroupStopped() && !m.snapshot.Stopped }

// begin waits for the end of the process's previous migration, and initializes m in rexecd.
func (m *source) begin(eng *Engine) {
	m.result.PID, m.result.From, m.result.To = m.PID, eng.c.Node, m.To
	m.pageService = eng.pages
	eng.awaitPending(int32(m.PID))
	m.awaitPull(eng.ctx, m.PID)
	m.postcopyLikely = m.expectsPostcopy()
}

func (m *source) seize(eng *Engine) (err error) {
	m.began = time.Now()
	m.p, err = image.Seize(eng.ctx, int(m.PID), m.interrupted)
	return err
}

// send has the target restore a frozen copy. In a dry run, the target only checks that it could.
func (m *source) send(eng *Engine, req *protocol.Request) error {
	s := m.snapshot
	opening, err := m.opening(req, 0)
	if err != nil {
		return err
	}
	if m.pre.Precopy != nil {
		err = m.pre.checkUnchanged(s.Process, opening)
	} else if err = m.chooseMemory(eng, s, opening, m.goesHome()); err == nil {
		err = m.open(opening, s.Process)
	}
	if err == nil {
		m.sharing.Apply(s)
		err = m.postpone(s)
	}
	if err != nil {
		return err
	}
	w, lacks, err := m.sendHead(s)
	if err != nil {
		return err
	}
	s.OmitInherited(lacks)
	m.result.Threads, m.result.Bytes = len(s.Threads), s.Size+m.result.Ahead+m.templateSize
	for _, n := range lacks {
		if n-1 < uint32(len(s.Inodes)) && !s.Inodes[n-1].Unlinked {
			m.result.Bytes += s.Inodes[n-1].Size
		}
	}
	return m.sendMemory(s, w, lacks)
}

// sendHead sends the head of the image, and returns the inodes that the target lacks.
func (m *source) sendHead(s *image.Snapshot) (*image.Writer, []uint32, error) {
	for again := false; ; again = true {
		w, err := m.writeHead(s.Process)
		k, data, err := m.next(err)
		if k == frameNeedTemplate && m.sharing != nil {
			k, data, err = m.next(m.sendTemplate())
		}
		inodes := make([]uint32, len(data)/4)
		switch wire.Decode(data, inodes); {
		case err != nil || k == frameNeedInodes:
			return w, inodes, err
		case k != frameMissingFiles || again:
			return nil, nil, resume.ErrFrame
		}
		if err := s.Serve(inodes); err != nil {
			return nil, nil, err
		}
	}
}

func (m *source) writeHead(p *image.Process) (*image.Writer, error) {
	prefix := m.prefix
	m.prefix = nil
	return image.WriteHead(m.stream, p, prefix...)
}

// write sends a frame without data.
func (m *source) write(k protocol.Kind) error {
	_, err := m.stream.Write(protocol.Frame(k))
	return err
}

// expect is like next, but accepts only one kind of frame.
func (m *source) expect(want protocol.Kind, sent error) ([]byte, error) {
	k, data, err := m.next(sent)
	if err == nil && k != want {
		return nil, resume.ErrFrame
	}
	return data, err
}

// next reads the target's reply. sent is the result of the preceding write; if that failed, the reply may give the
// reason.
func (m *source) next(sent error) (protocol.Kind, []byte, error) {
	if sent != nil {
		defer time.AfterFunc(protocol.GraceTimeout, func() { _ = m.stream.Close() }).Stop()
	}
	poll.KeepPolling()
	k, data, err := m.replies.Next()
	if f, bad := protocol.DecodeFailure(data); k == protocol.KindError && bad == nil {
		return 0, nil, f.Err
	}
	if err = cmp.Or(sent, err); err != nil {
		return 0, nil, errno.New(errno.Unavailable, "", m.To, "transfer to the target failed: %w", err)
	}
	return k, data, nil
}

// awaitRun waits until the copy runs, after frameCommit was sent.
func (m *source) awaitRun(sent error) error {
	m.committed = true
	_, err := m.expect(frameRunning, sent)
	m.confirmed, m.result.Frozen = err == nil, time.Since(m.began).Microseconds()
	return err
}

// ancestorsOf returns the encoded identities of a process's ancestors within its process group, oldest first.
func ancestorsOf(pid int32) (places [][]byte) {
	const most = 64
	own, _ := proc.RelativesOf(pid)
	for pid = own.Parent; len(places) < most; {
		r, there := proc.RelativesOf(pid)
		p := protocol.IdentityOf(pid, &r)
		if !there || r.Group != own.Group || p.PID == 0 {
			break
		}
		places, pid = append(places, wire.Append(nil, p)), r.Parent
	}
	slices.Reverse(places)
	return places
}
