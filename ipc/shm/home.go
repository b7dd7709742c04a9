package shm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/ipc/dsm"
)

// The methods of shm.proto.
const (
	methodAttach = "ssi.ipc.shm.Shm/Attach"
	methodDetach = "ssi.ipc.shm.Shm/Detach"
	methodCount  = "ssi.ipc.shm.Shm/Count"
)

const (
	pageSize = 4096
	// prefix begins the names of the objects.
	prefix = api.SegmentPrefix
	// removed is SHM_DEST, in the mode of a segment.
	removed = 0o1000
	// sweepTime is how often it is looked whether a segment is still used. One that was asked for stays for graceTime.
	sweepTime, graceTime = 250 * time.Millisecond, time.Second
	// tellTime is how long shmdt(2) waits for the home to record it.
	tellTime = 2 * time.Second
)

// Service is both sides: that of this node's callers, and that of the home.
type Service struct {
	host     *iod.Host
	pages    *dsm.Service
	opened   chan struct{} // for Run
	detaches detaches
	places   Places

	mu       sync.Mutex
	segments map[int32]*segment
	lastPIDs map[int32]int32 // of those that had an object; the kernel has this process for them
}

// segment is one of this node that has an object.
type segment struct {
	identifier int32
	object     *dsm.Object
	anchor     sys.Mapping // zero: it has none
	used       time.Time
	user       int              // a process here that had it attached
	adopted    unix.SysvShmDesc // when adoptServices last acted

	lastPID            int32
	attached, detached int64 // seconds
}

func keyOf(home id.Node, identifier int32) dsm.Key {
	return dsm.Key{Home: home, Name: prefix + strconv.Itoa(int(identifier))}
}

func identifierOf(key dsm.Key) int32 {
	n, _ := strconv.ParseInt(strings.TrimPrefix(key.Name, prefix), 10, 32) // keyOf has made it
	return int32(n)
}

// New takes the calls, and the segments of an earlier life. It comes before the Run of pages.
func New(h *iod.Host, pages *dsm.Service) *Service {
	s := &Service{host: h, pages: pages, opened: make(chan struct{}, 1), segments: map[int32]*segment{},
		lastPIDs: map[int32]int32{}, places: fixed{}}
	for _, o := range pages.Objects(prefix) {
		if o.Key.Home != h.Self {
			o.Close()
			continue
		}
		d, _ := describe(identifierOf(o.Key)) // it may have gone with the anchor
		g := newSegment(identifierOf(o.Key), &d)
		g.object, s.segments[g.identifier] = o, g
		_ = g.hold(s.pages)
	}
	s.detaches.open(keeper.RunDir + "/shmdt.")
	pages.Recognize(s.recognize)
	h.HandleWaiting(unix.SYS_SHMAT, s.attach)
	h.Calls.Handle(call.Shmat32, s.attach32)
	h.Calls.Handle(call.IPC32, s.attach32)
	h.Calls.Handle(unix.SYS_SHMDT, s.detach)
	h.Transport.Handle(methodAttach, ics.Unary(s.serveAttach))
	h.Transport.Handle(methodDetach, ics.Unary(s.detached))
	h.Transport.Handle(methodCount, ics.Unary(s.countHere))
	return s
}

func newSegment(identifier int32, d *unix.SysvShmDesc) *segment {
	return &segment{identifier: identifier, lastPID: d.Lpid, attached: d.Atime, detached: d.Dtime}
}

func describe(identifier int32) (d unix.SysvShmDesc, err error) {
	_, err = unix.SysvShmCtl(int(identifier), unix.IPC_STAT, &d)
	return d, err
}

// hold gives it an anchor, unless it has one.
func (g *segment) hold(pages *dsm.Service) error {
	if g.anchor.End != 0 {
		return nil
	}
	d, err := describe(g.identifier)
	if err == nil {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer pages.AllowMapping(unix.Gettid())()
		g.anchor, err = sys.Anchor(g.identifier, d.Segsz)
	}
	return err
}

func (g *segment) letGo() {
	if g.anchor.End != 0 {
		sys.Unanchor(g.anchor)
		g.anchor = sys.Mapping{}
	}
}

func (s *Service) isOpen(identifier int32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.segments[identifier] != nil
}

// permits is ipcperms of ipc/util.c.
func permits(p *unix.SysvIpcPerm, u *Use) bool {
	granted := p.Mode
	if u.GetUser() == p.Uid || u.GetUser() == p.Cuid {
		granted >>= 6
	} else if slices.Contains(u.GetGroups(), p.Gid) || slices.Contains(u.GetGroups(), p.Cgid) {
		granted >>= 3
	}
	return u.GetRights()&^(granted&7) == 0 || u.GetPrivileged()
}

// attached answers Attach for a segment that stays on this node meanwhile.
func (s *Service) attached(ctx context.Context, u *Use) (*Answer, error) {
	identifier := u.GetIdentifier()
	d, err := describe(identifier)
	switch {
	case err != nil:
	case call.Home(identifier) == 0, d.Perm.Mode&removed != 0 && !s.Correct(ctx, identifier, &d):
		err = unix.EINVAL
	case !permits(&d.Perm, u):
		err = unix.EACCES
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	} else if err != nil {
		return &Answer{Errno: uint32(sys.Errno(err))}, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g, err := s.keep(identifier, &d)
	if err != nil {
		return &Answer{Errno: uint32(sys.Errno(err))}, nil
	}
	g.lastPID, g.attached = u.GetPid(), time.Now().Unix()
	return &Answer{Value: d.Segsz}, nil
}

// keep gives a segment an anchor and an object. s.mu is held.
func (s *Service) keep(identifier int32, d *unix.SysvShmDesc) (*segment, error) {
	g := cmp.Or(s.segments[identifier], newSegment(identifier, d))
	err := g.hold(s.pages)
	if err == nil && g.object == nil {
		if g.object, err = s.share(g, d.Segsz); err != nil {
			g.letGo()
			s.host.Log.Warn("cannot share a segment with other nodes", "op", "shm", "id", identifier, "err", err)
			err = unix.EINVAL
		}
	}
	if err != nil {
		return nil, err
	}
	s.segments[identifier], g.used = g, time.Now()
	select {
	case s.opened <- struct{}{}:
	default:
	}
	return g, nil
}

// recognize is for dsm.Service.Recognize. The inode of a segment is its identifier: newseg in ipc/shm.c.
func (s *Service) recognize(pid int, m sys.Mapping) (*dsm.Object, error) {
	name, _ := os.Readlink(dsm.FileOf(pid, m)) // it has ended
	identifier := int32(m.File.Inode)
	if !strings.HasPrefix(name, "/SYSV") || call.Home(identifier) == 0 {
		return nil, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.segments[identifier] // it may have lost its identifier with an earlier life
	if d, err := describe(identifier); err == nil && s.has(identifier) {
		if g, err = s.keep(identifier, &d); err != nil {
			return nil, fmt.Errorf("segment %d cannot be shared with other nodes: %w", identifier, err)
		}
	}
	if g == nil || !slices.Contains(g.object.In(pid), m) {
		return nil, nil
	}
	return s.pages.Find(g.object.Key), nil
}

// share makes an object of the file behind a segment.
func (s *Service) share(g *segment, size uint64) (*dsm.Object, error) {
	f, err := os.OpenFile(dsm.FileOf(os.Getpid(), g.anchor), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	if st, err := f.Stat(); err != nil || uint64(st.Size()) < size { // package dsm has given it up
		return nil, cmp.Or(err, errors.New("its pages are lost; remove it"))
	}
	// Programs may use the rest of the last page. Who is lent the file to read must not open it anew.
	if err := cmp.Or(f.Truncate(int64((size+pageSize-1)&^(pageSize-1))), f.Chown(0, 0), f.Chmod(0o600)); err != nil {
		return nil, fmt.Errorf("open the segment's file: %w", err)
	}
	return s.pages.Share(keyOf(s.host.Self, g.identifier).Name, dsm.File{File: f})
}

// detached serves Detach.
func (s *Service) detached(ctx context.Context, u *Use) (*Answer, error) {
	s.mu.Lock()
	if g := s.segments[u.GetIdentifier()]; g != nil {
		g.lastPID, g.detached = u.GetPid(), time.Now().Unix()
	}
	s.mu.Unlock()
	_, _, _ = s.count(ctx, u.GetIdentifier()) // after an error the anchor stays until a sweep
	return &Answer{}, nil
}

// countHere serves Count.
func (s *Service) countHere(ctx context.Context, u *Use) (*Answer, error) {
	return &Answer{Value: s.attachments(keyOf(ics.Caller(ctx).Node, u.GetIdentifier()))}, nil
}

// attachments counts the mappings of an object on this node.
func (s *Service) attachments(key dsm.Key) (n uint64) {
	if o := s.pages.Find(key); o != nil {
		defer o.Close()
		for _, mappings := range o.Users() {
			n += uint64(len(mappings))
		}
	}
	return n
}

// count is shm_nattch of a segment that has an object. If that is 0, it has no anchor any more. It fails only if ctx
// ends before all nodes that use the segment have answered or died.
func (s *Service) count(ctx context.Context, identifier int32) (n uint64, has bool, _ error) {
	s.mu.Lock()
	g := s.segments[identifier]
	if g == nil {
		s.mu.Unlock()
		return 0, false, nil
	}
	members, used, u := g.object.State().Members, g.used, &Use{Identifier: identifier}
	s.mu.Unlock()
	n = s.attachments(keyOf(s.host.Self, identifier))
	for _, node := range members {
		there, err := s.countOn(ctx, node, u)
		if err != nil {
			return 0, true, err
		}
		n += there
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	moving, _ := s.places.Moving(identifier)
	if s.segments[identifier] == g && n == 0 && !moving && g.used.Equal(used) && !g.object.State().Used {
		g.letGo()
	}
	return n, true, nil
}

// countOn returns the number of attachments on another node.
func (s *Service) countOn(ctx context.Context, node id.Node, u *Use) (uint64, error) {
	life := s.host.Life(node)
	for range retry.Until(ctx, sweepTime, time.Second) {
		there := &Answer{}
		err := s.host.Call(ctx, node, methodCount, u, there)
		if err == nil || life.Err() != nil || errors.Is(err, iod.ErrAbsent) {
			return there.GetValue(), nil
		}
	}
	return 0, fmt.Errorf("count the attachments on node %d: %w", node, context.Cause(ctx))
}

// Knows reports whether this node's kernel may be wrong about one of its segments. It is quick.
func (s *Service) Knows(identifier int32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.segments[identifier] != nil || s.lastPIDs[identifier] != 0
}

// Correct puts right what this node's kernel has said of one of its segments, and may ask other nodes for that. It
// reports whether the segment exists: one that was removed may turn out to have no users. It also returns
// false if ctx ends before the attachments are counted.
func (s *Service) Correct(ctx context.Context, identifier int32, d *unix.SysvShmDesc) bool {
	n, has, err := s.count(ctx, identifier)
	if err != nil {
		s.host.Log.Warn("shm_nattch is not known", "op", "shm", "id", identifier, "err", err)
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.segments[identifier]; g != nil && has {
		d.Nattch, d.Lpid, d.Atime, d.Dtime = n, g.lastPID, g.attached, g.detached
	} else if pid := s.lastPIDs[identifier]; pid != 0 && int(d.Lpid) == os.Getpid() {
		d.Lpid = pid
	}
	return d.Nattch > 0 || d.Perm.Mode&removed == 0
}

// Volatile reports whether a segment is marked for removal, and would lose its identifier with the anchor.
func (s *Service) Volatile() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for identifier := range s.segments {
		if d, err := describe(identifier); err == nil && d.Perm.Mode&removed != 0 {
			return true
		}
	}
	return false
}

// Run gives up the anchors and objects that are not needed any more, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	for retry.Pause(ctx, sweepTime) == nil {
		s.mu.Lock()
		all := slices.Collect(maps.Values(s.segments))
		s.mu.Unlock()
		for _, g := range all {
			s.adoptServices(g)
			s.sweep(g)
		}
		if len(all) == 0 {
			select {
			case <-s.opened:
			case <-ctx.Done():
			}
		}
	}
	return nil
}

// adoptServices makes the attachments of services coherent where the kernel cannot refuse them. Once a segment is
// shared, the kernel counts only these and the anchor.
func (s *Service) adoptServices(g *segment) {
	if d, err := describe(g.identifier); err == nil && d.Nattch > 1 && d != g.adopted && g.object.RegisterLate() {
		g.adopted = d
		s.host.Log.Warn("a service has attached a segment that other nodes use, and may have seen wrong data",
			"op", "shm", "id", g.identifier, "pid", d.Lpid)
	}
}

func (s *Service) sweep(g *segment) {
	began, state := time.Now(), g.object.State()
	used := len(state.Members) > 0 || state.Used || g.user != 0 && g.object.In(g.user) != nil
	if !used {
		for g.user = range g.object.Users() {
			used = true
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if moving, _ := s.places.Moving(g.identifier); moving {
		g.used = time.Now()
	}
	if began.Sub(g.used) < graceTime || s.segments[g.identifier] != g {
		return
	}
	if used {
		_ = g.hold(s.pages) // count may have missed one that was being attached; or it is gone
		return
	}
	g.letGo()
	if _, err := describe(g.identifier); err == nil && !state.Native {
		return // it may have lost pages
	}
	g.object.Close()
	delete(s.segments, g.identifier)
	s.lastPIDs[g.identifier] = g.lastPID
	maps.DeleteFunc(s.lastPIDs, func(identifier, _ int32) bool {
		_, err := describe(identifier)
		return err != nil
	})
}
