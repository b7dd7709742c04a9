package rexec

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/steer"
)

// SIGMIGRATE pins a process that ignores it to its node. It is one that Linux never sends.
const SIGMIGRATE = unix.SIGSTKFLT

// moveOrder says which process is to move, and for whom.
type order struct {
	api.MigrateProcess
	By        api.Peer
	Call      *pendingCall // nil: another process asks
	Fork      bool         // a new child of it moves
	Guest     bool         // it is a command here, and not at its home
	NoPrecopy bool         `json:"Whole"` // without pre-copy
	Names     [][]byte     // see Launch; nil for other moves
	Token     [TokenSize]byte
	Inode     uint64  // of its pidfd
	Filters   int     // of seccomp that a process of the process space has
	View      uint64  // the inode of the mount namespace that it has
	Context   id.Node // whose /dev it is to have; 0: that of its target
}

// departure is a process that leaves this node.
type source struct {
	order
	memory
	interrupted func()       // for inject.Seize
	leftHome    func(id.PID) // is told that a process has left its home
	files       *steer.Departure
	stream      TimeoutConn
	lineage     []int32         // its ancestors, the eldest first, and itself
	p           *inject.Process // while it stands still here
	route       route
	snapshot    *image.Snapshot
	lateSignals [][]byte // see Snapshot.Later
	replies     FrameReader
	began       time.Time
	result      api.Migration
}

func (m *source) setStream(conn net.Conn) {
	GrowSendBuffer(conn)
	m.stream = TimeoutConn{conn}
	m.replies.R = m.stream
}

// hangUp waits until the other node is done with the process: it may be asked again at once.
func (m *source) hangUp() {
	CloseWrite(m.stream.Conn)
	_ = m.stream.SetReadDeadline(time.Now().Add(GraceTimeout))
	_, _ = io.Copy(io.Discard, m.stream.Conn)
}

// allowed is for root, and for who has all rights that the process has: as for ptrace(2).
func (o *order) checkPermission() error {
	status, err := proc.File(int(o.PID), "status")
	if err != nil {
		return errno.New(errno.NotFound, "", 0, "there is no such process")
	}
	var st unix.Stat_t // it is root's if the process is not dumpable
	own := unix.Stat(fmt.Sprintf("/proc/%d/status", o.PID), &st) == nil && st.Uid == o.By.UID && o.By.UID != 0 &&
		string(proc.Field(status, "Uid")) == fmt.Sprintf("%d\t%[1]d\t%[1]d\t%[1]d", o.By.UID) &&
		len(bytes.Trim(proc.Field(status, "CapPrm"), "0")) == 0
	if o.Call == nil && (o.By.Scoped || !own && !o.By.Root()) {
		return errno.New(errno.Permission, "", 0, "only its owner and root may move it")
	}
	if ignored, _ := strconv.ParseUint(string(proc.Field(status, "SigIgn")), 16, 64); ignored>>(SIGMIGRATE-1)&1 != 0 {
		return errno.New(errno.Permission, "", 0, "it is pinned: it ignores SIGMIGRATE, which is SIGSTKFLT")
	}
	return nil
}

func (o *order) checkProcessSpace() error {
	if mountNamespace(o.PID) != o.View || !IsClusterPID(int32(o.PID)) {
		return errors.New("it is not in the process space, as services and the roles of ssi, or has mounts of its own")
	}
	return nil
}

func (m *source) goesHome() bool { return m.To == m.PID.Home() }

// prepare is what is done while it still runs.
func (m *source) prepare(eng *Engine) (err error) {
	if m.files, err = eng.steering.Depart(int(m.PID)); err != nil {
		return err
	}
	m.files.Cache = m.Call != nil && m.Call.Perf
	if fds := socketsOf(m.PID); len(fds) > 0 && m.Call == nil {
		m.files.Quiet(eng.ctx, fds)
	}
	return nil
}

func (m *source) seize(eng *Engine) (err error) {
	m.began = time.Now()
	m.p, err = image.Seize(eng.ctx, int(m.PID), m.interrupted)
	return err
}

func (eng *Engine) chooseRoute(m *source) (route, error) {
	if m.Guest {
		return eng.newGuestRoute(m)
	}
	return &homeRoute{source: m, engine: eng}, nil
}

// stay lets it go on here, for a reason, unless it has left.
func (m *source) abort(cause error) error {
	p, files := m.p, m.files
	m.snapshot.Close()
	if m.p, m.files = nil, nil; files != nil {
		files.End(false)
	}
	if p == nil {
		return nil
	}
	m.Call.refuse(p, cause)
	m.result.Frozen = time.Since(m.began).Microseconds()
	return p.Release()
}

// take describes the process as it is to go on elsewhere; streams is as in image.Leaving.
func (m *source) dump(set *image.Set, streams *image.Streams) error {
	// It may have become another one meanwhile.
	if err := cmp.Or(m.checkPermission(), m.checkProcessSpace(), checkNamedLock(int(m.PID))); err != nil {
		return err
	}
	s, err := image.Take(m.p, m.Filters,
		image.Leaving{Streams: streams, Keeper: m.files, Precopy: m.pre.Precopy, Set: set})
	if err != nil {
		return err
	}
	if m.Call != nil {
		s.Return(m.Call.Thread, m.Call.Result)
	}
	m.snapshot, s.Ancestors, s.DryRun = s, ancestorsOf(int32(m.PID)), m.DryRun
	s.Context = uint32(m.Context)
	return cmp.Or(s.Bound(), checkChildren(s.Process), m.checkLaunch(s))
}

// send has the other node make a copy that stands still; in a dry run, look whether it could.
func (m *source) send(req *Request) error {
	s, home := m.snapshot, m.PID.Home()
	opening, err := req.Append(wire.Append(nil, streamHeader{Home: home, Inode: m.Inode, Exact: req.Exact}))
	if err != nil {
		return err
	}
	if m.pre.Precopy != nil {
		err = m.pre.checkUnchanged(s.Process, opening)
	} else if err = m.chooseMemory(s, opening, home == m.To); err == nil {
		_, _ = m.stream.Write(opening) // what follows fails then, too
	}
	if err == nil {
		err = m.postpone(s)
	}
	if err != nil {
		return err
	}
	w, lacks, err := m.sendHead(s)
	if err != nil {
		return err
	}
	m.result.Threads, m.result.Bytes = len(s.Threads), s.Size+m.result.Ahead
	for _, n := range lacks {
		if n-1 < uint32(len(s.Inodes)) && !s.Inodes[n-1].Unlinked {
			m.result.Bytes += s.Inodes[n-1].Size
		}
	}
	return m.sendMemory(s, w, lacks)
}

// sendHead returns the inodes that the other node lacks.
func (m *source) sendHead(s *image.Snapshot) (*image.Writer, []uint32, error) {
	for again := false; ; again = true {
		w, err := image.WriteHead(m.stream, s.Process)
		k, data, err := m.next(err)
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

// write sends a frame without data.
func (m *source) write(k Kind) error {
	_, err := m.stream.Write(Frame(k))
	return err
}

// answer is next for one kind.
func (m *source) expect(want Kind, sent error) ([]byte, error) {
	k, data, err := m.next(sent)
	if err == nil && k != want {
		return nil, resume.ErrFrame
	}
	return data, err
}

// next waits for a frame after something was sent. If that has failed, the other node may have said why.
func (m *source) next(sent error) (Kind, []byte, error) {
	if sent != nil {
		defer time.AfterFunc(GraceTimeout, func() { _ = m.stream.Close() }).Stop()
	}
	k, data, err := m.replies.Next()
	if f, bad := DecodeFailure(data); k == KindError && bad == nil {
		return 0, nil, f.Err
	}
	if err = cmp.Or(sent, err); err != nil {
		return 0, nil, errno.New(errno.Unavailable, "", m.To, "it did not get there: %w", err)
	}
	return k, data, nil
}

// awaitRun waits until the copy runs, after moveGo was sent.
func (m *source) awaitRun(sent error) error {
	m.committed = true
	_, err := m.expect(frameRunning, sent)
	m.result.Frozen = time.Since(m.began).Microseconds()
	return err
}

// ofTimer reports whether a signal is of a timer, which the copy has, too.
func IsTimerSignal(info *sys.Siginfo) bool {
	const siTimer = -2
	return info.Code == siTimer ||
		info.Code == sys.CodeKernel &&
			slices.Contains([]unix.Signal{unix.SIGALRM, unix.SIGVTALRM, unix.SIGPROF}, info.Signal)
}

// socketsOf is the descriptors of a process that are sockets.
func socketsOf(pid id.PID) []int {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // it has ended
	return slices.DeleteFunc(fds, func(fd int) bool {
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
		return !strings.HasPrefix(file, "socket:")
	})
}
