package rexec

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
)

// departure is a process that moves to another node.
type departure struct {
	api.MigrateProcess
	s       *Server
	by      api.Peer
	filters int // of seccomp that a process of the process space has
	stream  lively
	answers frameReader
	order   movedOrder
	result  api.Migration
}

// HandleMigrate serves the method api.ProcessMigrate.
func (s *Server) HandleMigrate(ctx context.Context, call *api.Call, in api.MigrateProcess) error {
	if !in.To.Valid() || in.PID <= 0 {
		return errno.New(errno.Invalid, "", 0, "a process and a node are needed")
	}
	m := &departure{MigrateProcess: in, s: s, by: call.Peer, result: api.Migration{PID: in.PID, From: s.c.Node, To: in.To},
		order: movedOrder{Node: in.To, Token: make([]byte, tokenSize)}}
	_, _ = rand.Read(m.order.Token) // never fails
	err := m.check()
	if err == nil && in.To != s.c.Node {
		err = m.run(ctx)
	}
	if err != nil {
		return errno.New(errno.KindOf(err), "", 0, "process %d does not move: %w", in.PID, err)
	}
	return call.Reply(m.result)
}

// check refuses what it can while the process runs.
func (m *departure) check() error {
	own, err := m.s.own.Privileges()
	if err != nil {
		return err
	}
	m.filters = own.Filters + 1
	if m.s.c.Places.Hidden(m.PID) && m.PID.Home() != 0 {
		return errno.New(errno.NotFound, "", m.s.c.Node, "it does not run on this node")
	}
	if m.s.c.Places.Here(m.PID) && m.To != m.s.c.Node {
		return fmt.Errorf("it has come from node %d, and a process leaves only the node where it was made", m.PID.Home())
	}
	return cmp.Or(m.allowed(), image.Unfit(int(m.PID), m.filters), m.inSpace())
}

// allowed is for root, and for who has all rights that the process has: as for ptrace(2).
func (m *departure) allowed() error {
	status, err := proc.File(int(m.PID), "status")
	if err != nil {
		return errno.New(errno.NotFound, "", 0, "there is no such process")
	}
	var st unix.Stat_t // it is root's if the process is not dumpable
	own := unix.Stat(fmt.Sprintf("/proc/%d/status", m.PID), &st) == nil && st.Uid == m.by.UID && m.by.UID != 0 &&
		string(proc.Field(status, "Uid")) == fmt.Sprintf("%d\t%[1]d\t%[1]d\t%[1]d", m.by.UID) &&
		len(bytes.Trim(proc.Field(status, "CapPrm"), "0")) == 0
	if m.by.Scoped || !own && !m.by.Root() {
		return errno.New(errno.Permission, "", 0, "only its owner and root may move it")
	}
	return nil
}

func (m *departure) inSpace() error {
	view, err := m.s.c.View()
	if err != nil {
		return err
	}
	defer func() { _ = view.Close() }()
	ours, err1 := view.Stat()
	its, err2 := os.Stat(fmt.Sprintf("/proc/%d/ns/mnt", m.PID))
	if errors.Join(err1, err2) != nil || !os.SameFile(ours, its) || !inCluster(int32(m.PID)) {
		return errors.New("it is not in the process space, as services and the roles of ssi, or has mounts of its own")
	}
	return nil
}

// run moves it, or leaves it as it was.
func (m *departure) run(ctx context.Context) error {
	s := m.s
	if err := s.beginMove(m.PID, [tokenSize]byte(m.order.Token)); err != nil {
		return err
	}
	defer s.endMove(m.PID)
	opening, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	conn, err := s.c.Peers.OpenBulk(opening, m.To, Moves, nil)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	m.stream = lively{conn}
	m.answers.r = m.stream
	err = sys.OnThread(func() error {
		began := time.Now()
		p, err := image.Seize(ctx, int(m.PID))
		if err != nil {
			return err
		}
		snapshot, err := m.prepare(p)
		if err == nil && !m.DryRun {
			if err = m.commit(p); err == nil {
				m.handOver(p, snapshot, began)
				return nil
			}
			_, _ = m.stream.Write(frame(moveBack))
		}
		m.result.Frozen = time.Since(began).Microseconds()
		return cmp.Or(err, p.Release())
	})
	closeWrite(conn)
	_ = conn.SetReadDeadline(time.Now().Add(failTime))
	_, _ = io.Copy(io.Discard, conn) // until the other node is done with it: it may be asked again at once
	return err
}

func (s *Server) beginMove(pid id.PID, token [tokenSize]byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, is := s.moving[pid]; is {
		return errno.New(errno.Exists, "", 0, "it is being moved")
	}
	if len(s.moving) >= maxMoves {
		return errno.New(errno.Full, "", s.c.Node, "%d processes are leaving, which is the limit; try again", maxMoves)
	}
	s.moving[pid] = token
	return nil
}

func (s *Server) endMove(pid id.PID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.moving, pid)
}

// prepare has the other node make a copy that stands still; in a dry run, look whether it could.
func (m *departure) prepare(p *inject.Process) (*image.Snapshot, error) {
	if err := cmp.Or(m.allowed(), m.inSpace()); err != nil { // it may have become another one meanwhile
		return nil, err
	}
	s, err := image.Take(p, m.filters)
	if err != nil {
		return nil, err
	}
	opening, err := m.request(p, s.Process)
	if err = cmp.Or(s.Bound(), err); err != nil {
		return nil, err
	}
	_, _ = m.stream.Write(opening) // what follows fails then, too
	w, err := image.WriteHead(m.stream, s.Process)
	data, err := m.answer(moveLacks, err)
	if err != nil {
		return nil, err
	}
	m.result.Threads, m.result.Bytes = len(s.Threads), s.Size
	var lacks []uint32
	for ; len(data) >= 4; data = data[4:] {
		if n := binary.BigEndian.Uint32(data); n-1 < uint32(len(s.Inodes)) && !s.Inodes[n-1].Unlinked {
			lacks, m.result.Bytes = append(lacks, n), m.result.Bytes+s.Inodes[n-1].Size
		}
	}
	if !m.DryRun {
		_, err = m.answer(moveReady, s.Write(w, lacks))
	}
	return s, err
}

// answer waits for a frame after something was sent. If that has failed, the other node may have said why.
func (m *departure) answer(want kind, sent error) ([]byte, error) {
	if sent != nil {
		defer time.AfterFunc(failTime, func() { _ = m.stream.Close() }).Stop()
	}
	k, data, err := m.answers.next()
	if f, bad := decodeFailure(data); k == kindError && bad == nil {
		return nil, f.Err
	}
	if err == nil && k != want {
		err = resume.ErrFrame
	}
	if err = cmp.Or(sent, err); err != nil {
		return nil, errno.New(errno.Unavailable, "", m.To, "it did not get there: %w", err)
	}
	return data, nil
}

// commit turns the process into its surrogate. From then on the copy is the only one.
func (m *departure) commit(p *inject.Process) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	order, err := json.Marshal(m.order)
	if err != nil {
		return err
	}
	return p.Exec(exe, []string{"ssi", MovedRole}, []string{movedEnv + "=" + string(order)})
}

// handOver has the copy run, and passes on the signals that have come since it was made, until the surrogate does. If
// anything fails, that has the copy run.
func (m *departure) handOver(p *inject.Process, s *image.Snapshot, began time.Time) {
	_, err := m.stream.Write(frame(moveGo))
	m.s.c.Places.Away(m.PID, m.To)
	m.s.awaitBack(m.PID)
	_, err = m.answer(moveRuns, err)
	m.result.Frozen = time.Since(began).Microseconds()
	ctx, cancel := context.WithTimeout(m.s.ctx, startTime)
	defer cancel()
	known := slices.Concat(s.Pending, s.Threads[0].Pending)
	var unsent []sys.Siginfo
	failed := p.Intercept(ctx, func(raw []byte) bool {
		info := sys.DecodeSiginfo(raw)
		switch i := slices.IndexFunc(known, func(k []byte) bool { return bytes.Equal(k, raw) }); {
		case i >= 0:
			known = slices.Delete(known, i, i+1)
		case info.Signal == unix.SIGPIPE && info.PID == int32(m.PID): // see RunMoved
			return false
		case ofTimer(&info):
		case err == nil:
			if _, err = m.stream.Write(infoFrame(&info)); err == nil {
				break
			}
			fallthrough
		case len(unsent) < heldSignals:
			unsent = append(unsent, info)
		}
		return true
	})
	for _, info := range unsent { // the surrogate keeps them until it gets through
		_ = unix.Kill(int(m.PID), info.Signal)
	}
	if err = cmp.Or(err, failed); err != nil {
		m.s.log.Warn("a process has left, and it is not known yet whether it runs", "op", "migrate", "pid", m.PID, "peer", m.To, "err", err)
	}
}

// ofTimer reports whether a signal is of a timer, which the copy has, too.
func ofTimer(info *sys.Siginfo) bool {
	const siTimer = -2
	return info.Code == siTimer ||
		info.Code == sys.CodeKernel && slices.Contains([]unix.Signal{unix.SIGALRM, unix.SIGVTALRM, unix.SIGPROF}, info.Signal)
}
