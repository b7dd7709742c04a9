package devshm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/fuse"
	"ssi/internal/rate"
	"ssi/ipc/dsm"
	"ssi/ipc/names"
)

const (
	// Dir is where it is.
	Dir = "/dev/shm"

	methodDo, methodOpen = "ssi.ipc.devshm.DevShm/Do", "ssi.ipc.devshm.DevShm/Open"
	// The names under which PID 1 keeps the connection, and the file system until it is mounted.
	keptConn, keptMount = "connection of /dev/shm", "mount of /dev/shm"
)

// Server is the file system on this node, and the home of its files.
type Server struct {
	host    *iod.Host
	inView  func(context.Context, func() error) error
	conn    *fuse.Conn
	tables  *names.Service
	names   *names.Table
	renames *names.Table // has no names, so that a claim is a lock
	pages   *dsm.Service
	device  uint64      // of the mount
	asked   atomic.Bool // since the role last looked whether it can end
	tmpfs   tmpfs
	held    held
	adopted bool   // an earlier role has served
	legacy  bool   // the mount was made by a release without cluster-wide locks, ACLs and short inode numbers
	life    uint64 // in the upper half of the handles that this role gives out
	// serves ends with the file system; its cause is why there is none.
	serves   context.Context
	end      context.CancelCauseFunc
	changed  chan dentry   // names that other nodes have changed
	moved    chan uint64   // directories that other nodes have moved
	notifies chan struct{} // of capacity 1: resized has grown

	failures     failureLog
	origins      origins
	duplicates   duplicates
	replacements replacements
	departures   *departures
	forgetting   sync.WaitGroup // see startForgetting
	remoteWaits  rate.Quota

	locks   *lockTable // nil if there are no cluster-wide locks
	owners  lockOwners
	fence   lockFence
	epoch   atomic.Uint64 // see Request.Epoch
	handles atomic.Uint32

	lastScan atomic.Pointer[directScan]

	// sharing guards shared, and is held to read while a file is used that is no object: none becomes one meanwhile.
	sharing   sync.RWMutex
	shared    map[string]*shared // by the name of their keys
	sweeps    chan struct{}      // of capacity 1: there is one more
	guard     *os.File           // intercepts the opens of shared files
	noGuard   error              // why there is none
	appending sync.Mutex         // is held while one of them is appended to

	mu       sync.Mutex
	told     map[uint64]uint64  // node IDs, by what other nodes were told
	opens    map[uint64]int     // of files of other nodes
	listings map[uint64][]*Name // of open directories, by handle
	nodes    map[uint64]uint64  // node IDs that the kernel knows, by inode number
	sizes    map[uint64]uint64  // that the kernel has at least, by node ID
	checked  map[string]checked // node-local names in the root
	resized  map[uint64]bool    // files that await IN_MODIFY
	touching touchCall
}

// New takes over the file system of an earlier role, or makes one. inView calls a function in the mount namespace of
// users, when there is one. A kernel or a /dev/shm that cannot do it is no error: that is this node's own then.
func New(h *iod.Host, tables *names.Service, pages *dsm.Service,
	inView func(context.Context, func() error) error) *Server {
	s := &Server{host: h, tables: tables, pages: pages, inView: inView, life: rand.Uint64() << 32,
		changed: make(chan dentry, maxChanged), sweeps: make(chan struct{}, 1), shared: map[string]*shared{},
		told: map[uint64]uint64{}, opens: map[uint64]int{}, listings: map[uint64][]*Name{},
		nodes: map[uint64]uint64{}, sizes: map[uint64]uint64{}, checked: map[string]checked{},
		resized: map[uint64]bool{}, notifies: make(chan struct{}, 1), moved: make(chan uint64, maxChanged)}
	s.departures = newDepartures()
	s.replacements.queue = make(chan *replacement, maxReplacements)
	s.serves, s.end = context.WithCancelCause(context.Background())
	s.tmpfs.held = &s.held
	s.failures.limit = rate.Bucket{Burst: failureBurst, Every: time.Second}
	if err := s.open(); err != nil {
		h.Log.Info("/dev/shm is not shared with other nodes", "op", "devshm", "err", err)
		s.noGuard = err
		s.end(err)
	}
	source := names.Source{Local: s.has, Moves: true,
		Settle: func(ctx context.Context) error { return s.replacements.await(ctx, func() {}) }}
	if !s.absent() {
		source.Dir = pathOf(s.tmpfs.root)
		s.recoverSeals()
		s.startForgetting()
	}
	s.names = tables.Table("devshm", source)
	s.renames = tables.Table("devshm-rename", names.Source{Local: func(string) ([]byte, bool) { return nil, false }})
	h.HandleOnce(s.serves, methodDo, s.unlessStopping(ics.Unary(s.serve)))
	h.Transport.Handle(methodOpen, s.unlessStopping(ics.Unary(s.openHere)))
	h.HandleWaiting(call.MmapX64, s.mmap)
	h.Calls.Handle(call.Mmap32, s.mmap32)
	h.Calls.Handle(call.OldMmap32, s.mmap32)
	s.adoptShared()
	pages.Recognize(s.recognize)
	h.API.Handle(api.MethodShmAlias, api.Limited(true, api.Answers(s.alias)))
	h.API.Handle(api.MethodShareShm, api.Limited(true, api.Answers(s.serveShare)))
	h.API.Handle(api.MethodReserveShm, api.Limited(true, api.With(s.serveReserve)))
	h.API.Handle(api.MethodSealShm, api.Limited(true, api.Answers(s.serveSeal)))
	h.API.Handle(api.MethodEndShm, api.Limited(true, api.With(s.serveEnd)))
	h.API.Handle(api.MethodMoveShm, api.With(s.serveMove))
	h.API.Handle(api.MethodShmFiles, api.Answers(s.files))
	h.API.Handle(api.MethodFileLocks, api.Answers(s.fileLocks))
	return s
}

// terms must not change the format or meaning of a request, as fuse.SetxattrExt and fuse.DontMask would: a daemon of
// another release may take over the connection.
func terms() fuse.Terms {
	return fuse.Terms{MaxWrite: maxData, Background: 64,
		Flags: fuse.ParallelDirops | fuse.Passthrough | fuse.PosixLocks | fuse.FlockLocks | fuse.PosixACL}
}

func (s *Server) open() (err error) {
	if s.tmpfs.root, err = unix.Open(Dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err != nil {
		return &fs.PathError{Op: "open", Path: Dir, Err: err}
	}
	f, err := s.host.Keep.Take(keptConn)
	if errors.Is(err, fs.ErrNotExist) {
		err = s.make()
	} else if err == nil {
		s.adopted = true
		if s.conn, err = fuse.Adopt(f, terms()); err == nil {
			err = s.conn.Resend()
		}
	}
	if err == nil {
		s.device, err = announced()
	}
	if err != nil {
		return err
	}
	s.held.conn, s.conn.Forgotten = s.conn, s.forget
	if err = s.held.adopt(s.host.Keep, s.host.Log); err == nil {
		s.restoreLocks()
		s.restoreOutcomes()
		s.openGuard()
	}
	return err
}

// make makes the file system, if all that it needs works.
func (s *Server) make() error {
	var under unix.Statfs_t
	if err := unix.Fstatfs(s.tmpfs.root, &under); err != nil || under.Type != unix.TMPFS_MAGIC {
		return errors.New("not a tmpfs")
	}
	attrs := unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV
	if under.Flags&unix.ST_NOEXEC != 0 {
		attrs |= unix.MOUNT_ATTR_NOEXEC
	}
	conn, mount, err := fuse.Make("ssi", "ssi.shm", attrs, terms())
	if err != nil {
		return err
	}
	defer func() { _ = mount.Close() }()
	if err = cmp.Or(s.probe(conn), announce(mount), createJournal(s.host.Keep, keptLocks),
		createJournal(s.host.Keep, keptOwners), createJournal(s.host.Keep, keptOutcomes)); err == nil {
		if err = s.host.Keep.Put(keptMount, mount); err == nil { // first: who finds the connection needs it
			err = s.host.Keep.Put(keptConn, conn.File())
		}
	}
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	s.conn = conn
	return nil
}

// probe tries what needs root of the machine, Linux 6.9, and a tmpfs with extended attributes.
func (s *Server) probe(conn *fuse.Conn) error {
	file, _, err := s.tmpfs.create(nil, fuse.Root, "", owner{mode: unix.S_IFREG})
	if err != nil {
		return fmt.Errorf("create a file: %w", err)
	}
	defer func() { _ = file.Close() }()
	backing, err := conn.Back(file)
	if err != nil {
		return fmt.Errorf("FUSE passthrough: %w", err)
	}
	root, err := nodeOf(s.tmpfs.root)
	if err == nil {
		_, err = s.tmpfs.stat(root)
	}
	if err != nil {
		return fmt.Errorf("open_by_handle_at: %w", err)
	}
	return conn.Unback(backing)
}

// Part is the server for the role.
func (s *Server) Part() iod.Part {
	return iod.Part{Name: Dir, Start: s.attach, Run: s.run, Status: s.status,
		InUse: func() bool { return s.asked.Swap(false) || s.departures.pending() }}
}

func (s *Server) status() (info api.PartInfo) {
	if s.serves.Err() == nil && s.locks == nil {
		info.Does = "no cluster-wide locks in /dev/shm until the next boot"
	}
	return info
}

// run serves until ctx ends, or the file system: root may unmount it.
func (s *Server) run(ctx context.Context) error {
	if s.serves.Err() != nil {
		return nil
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.notifyWatchers(ctx) })
	wg.Go(func() { s.findOpeners(ctx) })
	wg.Go(func() { s.serveGuard(ctx) })
	wg.Go(func() { s.sweep(ctx) })
	wg.Go(func() { s.expireLocks(ctx) })
	wg.Go(func() { s.removeReplaced(ctx) })
	wg.Go(func() { s.followMoves(ctx) })
	wg.Go(func() { s.handOver(ctx) })
	wg.Go(s.forgetting.Wait)
	return s.conn.ServeInline(ctx, func(r *fuse.Request) {
		s.asked.Store(true)
		s.handle(ctx, r)
	}, func() {
		if ctx.Err() != nil {
			s.end(errStopping)
		} else {
			s.end(nil)
		}
	})
}

// files serves api.MethodShmFiles.
func (s *Server) files(_ context.Context, p api.ListShm) (all api.ShmFiles, _ error) {
	all.Files = []api.ShmFile{}
	if !s.absent() {
		for _, n := range s.listShared(!p.AllTypes) {
			a := n.GetAttr()
			all.Files = append(all.Files, api.ShmFile{Name: string(n.GetName()), Size: a.GetSize(), UID: a.GetUid(),
				Mode: a.GetMode() &^ unix.S_IFMT, Object: s.keyOf(a.GetNode()).Name})
		}
	}
	return all, nil
}
