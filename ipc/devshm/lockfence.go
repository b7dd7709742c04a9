package devshm

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cfs/holder"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// A file ends with its home, and any other file can then take its name. So after each change of the membership, a home
// grants no lock until every member has fenced the holders of lost locks.

// methodFence takes an epoch of the membership.
const methodFence = "ssi.ipc.devshm.Locks/Fence"

// lockFence is the state of that exchange. The zero value is ready to use.
type lockFence struct {
	mu         sync.Mutex
	required   id.Epoch // the highest epoch of this node and of those that have used its files
	confirmed  id.Epoch // the highest epoch for which all members have answered
	duplicates []string // the result of findDuplicates in that epoch

	// These are recorded only while the node has claims.
	changes map[chan struct{}]bool // requests in progress; each channel is closed when its request ends
	mappers map[int]bool           // threads that were allowed to call mmap(2) with a writable descriptor
}

// require raises the required epoch, and returns it and whether it is confirmed.
func (f *lockFence) require(epoch id.Epoch) (_ id.Epoch, confirmed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.required = max(f.required, epoch)
	return f.required, f.confirmed >= f.required
}

// awaitFence returns once locks on a file may be granted. It calls blocking before it waits.
func (s *Server) awaitFence(ctx context.Context, node uint64, blocking func()) error {
	epoch, confirmed := s.fence.require(s.host.Epoch())
	s.fence.mu.Lock()
	duplicates := s.fence.duplicates
	s.fence.mu.Unlock()
	if confirmed && s.tmpfs.nameAmong(node, duplicates) == "" {
		return nil
	}
	blocking()
	request := wrapperspb.UInt64(uint64(epoch))
	err := s.host.Try(ctx, s.host.Self, func(ctx context.Context) error {
		_, err := s.fenceHolders(ctx, request)
		return err
	})
	if err == nil {
		_, err = iod.All(s.host, func(n id.Node) (none struct{}, _ error) {
			return none, unlessUnsupported(s.host.Call(ctx, n, methodFence, request, &emptypb.Empty{}))
		})
	}
	if err == nil {
		duplicates, err = s.findDuplicates(ctx)
	}
	if ctx.Err() != nil {
		return unix.EINTR
	} else if err != nil {
		s.host.Log.Warn("refused a lock because holders of lost locks may still write", "op", "devshm", "err", err)
		return unix.ENOLCK
	}
	s.fence.mu.Lock()
	if epoch >= s.fence.confirmed {
		s.fence.confirmed, s.fence.duplicates = epoch, duplicates
	}
	s.fence.mu.Unlock()
	if name := s.tmpfs.nameAmong(node, duplicates); name != "" {
		s.host.Log.Warn("refused a lock because two nodes have this name; remove one", "op", "devshm", "name", name)
		return unix.ENOLCK
	}
	return nil
}

// unlessUnsupported drops the error of a daemon whose release has no cluster-wide locks in /dev/shm.
func unlessUnsupported(err error) error {
	if errno.Is(err, errno.NotFound) {
		return nil
	}
	return err
}

// fenceHolders serves methodFence. After it has succeeded, no process of this node that has lost a lock by that epoch
// can change a file.
func (s *Server) fenceHolders(ctx context.Context, epoch *wrapperspb.UInt64Value) (*emptypb.Empty, error) {
	if uint64(s.host.Epoch()) < epoch.GetValue() {
		return nil, errno.New(errno.Unavailable, "", s.host.Self, "epoch %d has not arrived", epoch.GetValue())
	}
	if lost := s.holderSets(s.lostLocks); len(lost) > 0 {
		err := errors.Join(s.owners.publishAll(), s.fence.awaitChanges(ctx), s.killMappers(ctx, lost), fenceCFS(ctx))
		if err != nil {
			return nil, errno.New(errno.Unavailable, "", s.host.Self, "fence the holders of lost locks: %w", err)
		}
	}
	if s.hasLostReservation() {
		return nil, errno.New(errno.Unavailable, "", s.host.Self, "a command that has lost a lock is still running")
	}
	return &emptypb.Empty{}, nil
}

// fenceCFS waits until the cfs daemon, if the node has one, enforces the published claims.
func fenceCFS(ctx context.Context) error {
	if _, err := os.Lstat(keeper.CFSSocket); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return unlessUnsupported(api.Ask(ctx, keeper.CFSSocket, api.MethodEnforceClaims, struct{}{}, nil))
}

// beginChange makes fenceHolders wait until end is called. It must precede the check for lost locks.
func (s *Server) beginChange(changes bool) (end func()) {
	if !changes || s.owners.empty() {
		return func() {}
	}
	f, ended := &s.fence, make(chan struct{})
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.changes == nil {
		f.changes = map[chan struct{}]bool{}
	}
	f.changes[ended] = true
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.changes, ended)
		close(ended)
	}
}

func (f *lockFence) awaitChanges(ctx context.Context) error {
	f.mu.Lock()
	pending := maps.Clone(f.changes)
	f.mu.Unlock()
	for ended := range pending {
		select {
		case <-ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// admitMapper reports whether a thread may map a descriptor. It may not if it could then write under a lost lock.
func (s *Server) admitMapper(tid int, fd int32) bool {
	unclaimed := s.owners.empty()
	if !unclaimed {
		if link, err := os.Lstat(descriptorLink(tid, fd)); err == nil && link.Mode()&unix.S_IWUSR == 0 {
			return true
		}
		if lost := s.holderSets(s.lostLocks); len(lost) > 0 {
			if holds, err := holder.Includes(lost, tid); holds || err != nil {
				return false
			}
		}
	}
	s.fence.mu.Lock()
	defer s.fence.mu.Unlock()
	switch {
	case unclaimed:
		s.fence.mappers = nil
	case s.fence.mappers == nil:
		s.fence.mappers = map[int]bool{tid: true}
	default:
		s.fence.mappers[tid] = true
	}
	return true
}

// killMappers kills the holders of lost locks that can store to a file through a mapping.
func (s *Server) killMappers(ctx context.Context, lost []holder.Set) error {
	killed := s.fence.killPendingMappers(lost)
	defer func() {
		if len(killed) > 0 {
			s.host.Log.Warn("killed holders of lost locks that map files in /dev/shm", "op", "devshm", "pids", killed)
		}
	}()
	for ctx.Err() == nil { // a process may fork before it is killed
		before := len(killed)
		for file := range s.mappedFiles(lost) {
			pids, err := holder.KillMappers(lost, file)
			if killed = append(killed, pids...); err != nil {
				return err
			}
		}
		if len(killed) == before {
			return nil
		}
	}
	return context.Cause(ctx)
}

// killPendingMappers kills the holders whose admitted mmap(2) the kernel may not have completed yet.
func (f *lockFence) killPendingMappers(lost []holder.Set) (killed []int) {
	f.mu.Lock()
	mappers := maps.Clone(f.mappers)
	f.mu.Unlock()
	mmaps := []int{call.MmapX64, call.OldMmap32 - call.Base32, call.Mmap32 - call.Base32}
	for tid := range mappers {
		state, _ := proc.ReadSyscall(tid) // the thread has exited
		if !state.Running && !slices.Contains(mmaps, state.Nr) {
			continue
		}
		if holds, _ := holder.Includes(lost, tid); holds && unix.Kill(tid, unix.SIGKILL) == nil {
			killed = append(killed, tid)
		}
	}
	return killed
}

// mappedFiles returns the files of /dev/shm that the holders may map, as proc_pid_maps(5) identifies them.
func (s *Server) mappedFiles(lost []holder.Set) map[holder.File]bool {
	copies, mapped := map[holder.File]bool{}, map[holder.File]bool{}
	for _, o := range s.pages.Objects(keyPrefix) {
		_ = sys.Control(o.File(), func(fd int) error { // the file is open
			file, err := holder.Identify(fd, "")
			copies[file] = true
			return err
		})
		o.Close()
	}
	under, _ := holder.Identify(s.tmpfs.root, "") // the directory is open
	for _, pid := range proc.Others() {
		if holds, err := holder.Includes(lost, pid); !holds && err == nil {
			continue
		}
		for m := range sys.Mappings(pid, 0) {
			file := holder.File{Dev: m.File.Device, Ino: m.File.Inode}
			if file.Dev == s.device || file.Dev == under.Dev || copies[file] {
				mapped[file] = true
			}
		}
	}
	return mapped
}
