package sysv

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/ipc/names"
)

// The methods of sysv.proto.
const (
	methodTry       = "ssi.ipc.sysv.SysV/Try"
	methodWait      = "ssi.ipc.sysv.SysV/Wait"
	methodSettle    = "ssi.ipc.sysv.SysV/Settle"
	methodWatch     = "ssi.ipc.sysv.SysV/Watch"
	methodUndone    = "ssi.ipc.sysv.SysV/Undone"
	methodList      = "ssi.ipc.sysv.SysV/List"
	methodOperating = "ssi.ipc.sysv.SysV/Operating"
)

// sweepTime is how often what nobody needs any more is forgotten.
const sweepTime = 30 * time.Second

// Segments knows who has attached the segments of this node, which its kernel does not if other nodes have.
type Segments interface {
	// Knows reports, quickly, whether the kernel may be wrong about one.
	Knows(identifier int32) bool
	// Correct puts right what the kernel has said, and reports whether the segment exists.
	Correct(ctx context.Context, identifier int32, d *unix.SysvShmDesc) bool

	// Export fails unless this node has all pages of a segment, and only the processes of a job have it attached.
	Export(ctx context.Context, identifier int32, job []int32, dryRun bool) error
	// ReadNext returns the first data of an exported segment at or after an offset. There is none at the end.
	ReadNext(identifier int32, from int64) (at int64, data []byte, _ error)
	// Import fills a new segment. d describes the original, and next calls ReadNext on its node.
	Import(ctx context.Context, identifier int32, d *unix.SysvShmDesc,
		next func(from int64) (at int64, data []byte, _ error)) error
	// Forget gives up all references to a segment that has left.
	Forget(identifier int32)
}

// Service is both sides: that of this node's callers, and that of the home.
type Service struct {
	host     *iod.Host
	kinds    [3]*kind
	segments Segments
	ledger   *ledger
	deputies deputies
	undo     undo
	watched  watched
	guests   guests
	waiters  waiters
	last     lastUsers
	indexes  indexes
	refusals refusals
	creators creators
	clock    clock
	places   places
	moving   sync.Map // has the objects that lockMove has locked
}

// New takes the calls of System V, but for shmat(2) and shmdt(2). Run closes the launcher.
func New(h *iod.Host, tables *names.Service, launcher *Launcher, segments Segments) (s *Service, err error) {
	s = &Service{host: h, kinds: newKinds(tables), segments: segments, clock: newClock(),
		guests: guests{all: map[int32]*guest{}}}
	s.undo = undo{host: h, deputies: &s.deputies, processes: map[processKey]*process{}}
	s.deputies.last = &s.last
	s.undo.ctx, s.undo.end = context.WithCancel(context.Background())
	if err = s.deputies.open(launcher); err == nil {
		err = s.inherit()
	}
	if err == nil {
		err = s.places.open(h.Self, filepath.Join(keeper.RunDir, "sysv.places"))
	}
	if err == nil {
		err = s.watched.open()
	}
	if err != nil {
		return nil, fmt.Errorf("System V IPC: %w", err)
	}
	for _, k := range s.kinds {
		h.HandleWaiting(k.get, s.get)
		h.Calls.Handle(k.ctl, s.control)
	}
	for _, nr := range []int{unix.SYS_SEMOP, unix.SYS_SEMTIMEDOP, unix.SYS_MSGSND, unix.SYS_MSGRCV} {
		h.Calls.Handle(nr, s.operate)
	}
	h.Transport.Handle(methodTry, ics.Unary(s.try))
	h.Transport.Handle(methodTryPartial, ics.Unary(s.servePartial))
	h.Transport.HandleStream(methodWait, ics.Streaming(s.wait))
	h.Transport.Handle(methodSettle, ics.Unary(s.settle))
	h.Transport.Handle(methodSettleLate, ics.Unary(s.settle))
	h.Transport.HandleStream(methodWatch, ics.Streaming(s.watched.watch))
	h.Transport.Handle(methodUndone, ics.Unary(s.undo.undone))
	h.Transport.Handle(methodList, ics.Unary(s.listHere))
	h.Transport.Handle(methodOperating, ics.Unary(s.operating))
	h.API.Handle(api.MethodWithdraw, api.Limited(true, api.Answers(s.watched.withdraw)))
	h.API.Handle(api.MethodAwaitCleanup, api.Answers(s.awaitCleanup))
	h.API.Handle(api.MethodSysVFile, api.Answers(s.file))
	h.API.Handle(api.MethodSysV, api.Answers(s.objects))
	h.API.Handle(api.MethodKeepUndo, api.Limited(true, api.Answers(s.undo.keep)))
	h.API.Handle(api.MethodTakeUndo, api.Limited(true, api.Answers(s.undo.giveUp)))
	h.API.Handle(api.MethodListUndo, api.Limited(true, api.Answers(s.undo.list)))
	h.API.Handle(api.MethodFindUndo, api.Limited(true, api.Answers(s.findUndo)))
	h.Transport.Handle(methodAdjustments, ics.JSON(s.undo.adjustments))
	h.API.Handle(api.MethodBeginUndo, api.Limited(true, api.Answers(s.undo.beginTransfer)))
	h.API.Handle(api.MethodPendingUndo, api.Limited(true, api.Answers(s.undo.pendingTransfer)))
	h.API.Handle(api.MethodEndUndo, api.Limited(true, api.Answers(s.undo.endTransfer)))
	s.handleMoves()
	return s, nil
}

// methodSettleLate is methodSettle after an outage of any length. Older versions lack it, because they discard results
// during an outage and would execute the call twice.
const methodSettleLate = methodSettle + "Late"

// Run serves until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	var tasks sync.WaitGroup
	tasks.Go(func() { s.learnAway(ctx) })
	s.resume(ctx)
	tasks.Go(func() { s.resolve(ctx) })
	for retry.Pause(ctx, sweepTime) == nil {
		if before := time.Now().Add(-keptTime); !s.host.FencedSince(before) { // see methodSettleLate
			s.ledger.sweep(before)
		}
		s.watched.sweep()
		s.last.sweep()
		s.indexes.sweep()
		s.sweepPlaces()
	}
	s.undo.close()
	tasks.Wait()
	s.deputies.launcher.Close()
	return nil
}

// Status tells of the calls of other nodes.
func (s *Service) Status() (p api.PartInfo) {
	if n := s.deputies.busy(); n >= deputyLimit() {
		p.Wrong = fmt.Sprintf("%d processes of other nodes wait for semaphores and queues here or have SEM_UNDO, "+
			"which is the limit", n)
		p.Todo = "run them on this node"
	}
	return p
}

// InUse reports whether a process of another node waits here, or has something to undo. An older version that
// replaced this daemon would not take over the deputies.
func (s *Service) InUse() bool { return s.deputies.busy() > 0 }
