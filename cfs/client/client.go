package client

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/internal/fuse"
	"ssi/internal/futex"
	"ssi/internal/special"
)

// endTime is how long Run waits for its threads that are in the kernel.
const kernelTimeout = 2 * time.Second

// Processors is how many more than the machine has a process with clients wants (runtime.GOMAXPROCS). A goroutine
// that waits for the kernel keeps one for up to 10 ms, in which the server would not be heard.
const Processors = 3

// Keeper holds files over the death of this process. Take fails with fs.ErrNotExist for a name that it does not have.
type Keeper interface {
	Put(name string, f *os.File) error
	Take(name string) (*os.File, error)
	Drop(name string) error
}

// Config is what a Client needs.
type Config struct {
	// Name is the source in /proc/mounts, and how the names of the kept files begin.
	Name string
	// Dial connects to the server. It is called again whenever the connection ends.
	Dial func(context.Context) (net.Conn, error)
	// Keeper is nil if the mount is to end with the process.
	Keeper Keeper
	// Journal is how many bytes of changes the server's disk may lack, 4 MiB at least; 0 is by the machine's memory.
	Journal int
	// TwinSize is how many bytes a file has at least that is opened in the second mount; 0 is 64 KiB.
	TwinSize uint64
	// Disk opens a file where the server has it, to be read. It is nil, or fails, if that is on another node.
	Disk func(rpc.Handle) (*os.File, error)
	// Hook is special.Hook.Tell for a file, whose name is that in the file system. If it is nil, sockets and fifos are
	// this node's own.
	Hook func(ctx context.Context, file rpc.Handle, u special.Use, signalled <-chan struct{}) unix.Errno
	// HookSync makes sync(2) and syncfs(2) wait for the server. It needs a Keeper, and a kernel of the node's own.
	HookSync bool
	// FlushPeers returns when the other nodes have flushed this file system. HookSync needs it.
	FlushPeers func(context.Context) error
	// Minor is the minor device number for a new mount; 0 is any.
	Minor uint32
	// Root is where the other roles find the mount.
	Root string
	// Wake has another process wake the waiters of a word. If it is nil, futexes are this node's own.
	Wake func(context.Context, futex.Word) error
	Log  *slog.Logger
}

// Client is one mount.
type Client struct {
	config  Config
	kernel  *fuse.Conn
	mount   *os.File
	wbMount *writeBackMount // nil if the kernel has no passthrough
	proc    int             // /proc
	adopted bool
	stop    chan struct{}
	jobs    sync.WaitGroup

	relocation sync.Mutex // see lockRelocation; comes before mu

	mu                    sync.Mutex
	changed               notifier // of the link, the room in the log, or the spare inodes
	table                 *journal.Table
	tableFull             bool            // it has been full
	noPassthrough         bool            // the kernel refuses backing files
	root                  *os.File        // of the mount, for open_by_handle_at(2); nil until a server has answered
	ownThreads            map[uint32]bool // threads that look at the mount
	deferredInvalidations []*inode        // see invalidateLater
	drains                map[uint64]chan struct{}
	sessionState
	leaseState

	rootOpened chan struct{}        // closed when openRoot has returned
	deadlocked map[uint32]time.Time // when breakDeadlocks last failed a page fault of a thread
	changeLog

	inodes  map[uint64]*inode
	handles map[rpc.Handle]*inode
	lastID  uint64
	idle    list.List
	opens   map[uint64]*openFile
	locks   *lock.Table  // those that the server has granted
	spares  [2]sparePool // files, directories
	cached  map[*inode]bool
	blocks  int // that these have

	syncState
	slowRevokes int // revokes that wait for requests or for the kernel

	stackProbe
	notifyState
	futexState
	waiting  map[*request]bool // false: its program was killed
	watching bool              // see watchWaiting
	status   Status
}

// Open makes a file system that nobody serves yet, or adopts the one that the keeper has. It needs CAP_SYS_ADMIN,
// Linux 6.9, and the kernel's own /proc of this PID namespace.
func Open(config Config) (*Client, error) {
	config.TwinSize = cmp.Or(config.TwinSize, minWriteBackSize)
	c := &Client{config: config, proc: -1, stop: make(chan struct{}), ownThreads: map[uint32]bool{},
		inodes: map[uint64]*inode{}, handles: map[rpc.Handle]*inode{}, lastID: fuse.Root, opens: map[uint64]*openFile{},
		locks: lock.New(), cached: map[*inode]bool{}, waiting: map[*request]bool{}}
	c.calls, c.resent, c.drains = map[uint64]*call{}, map[uint64]*change{}, map[uint64]chan struct{}{}
	c.watcher, c.futexFiles = futex.NewWatcher(), map[*inode]time.Time{}
	c.deadlocked = map[uint32]time.Time{}
	c.leaseState, c.rootOpened = newLeaseState(), make(chan struct{})
	err := fs.ErrNotExist
	if config.Keeper != nil {
		err = c.adopt()
	}
	if errors.Is(err, fs.ErrNotExist) {
		c.close()
		err = c.initMount()
	}
	if err == nil {
		c.proc, err = unix.Open("/proc", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	}
	if err != nil {
		c.close()
		return nil, fmt.Errorf("mount %s by CFS: %w", config.Name, err)
	}
	c.kernel.Forgotten = c.handleForget
	if config.HookSync {
		c.syncHook = c.newSyncHook()
	}
	return c, nil
}

func (c *Client) initMount() (err error) {
	var memory unix.Sysinfo_t
	_ = unix.Sysinfo(&memory) // cannot fail
	size := cmp.Or(c.config.Journal, int(min(256<<20, memory.Totalram*uint64(memory.Unit)/16)))
	if c.log, err = journal.CreateLog(max(size, 4<<20)); err != nil {
		return err
	}
	if c.table, err = journal.CreateTable(); err != nil {
		return err
	}
	c.kernel, c.mount, err = c.makeMount(fuse.Terms{MaxWrite: rpc.MaxData, Background: 1024,
		Flags: fuse.PosixLocks | fuse.FlockLocks | fuse.DontMask | fuse.ParallelDirops | fuse.PosixACL |
			fuse.CacheSymlinks | fuse.ExplicitInvalData | fuse.HandleKillpriv | fuse.SetxattrExt | fuse.MapDirect |
			fuse.Passthrough})
	if err != nil {
		return err
	}
	if !c.kernel.Terms().Resends() {
		return errors.New("that needs Linux 6.9 or later")
	}
	if c.kernel.Terms().Flags&fuse.Passthrough != 0 {
		if c.wbMount, err = newWBMount(c.config.Name); err != nil {
			return err
		}
	}
	c.newSession()
	if c.config.Keeper == nil {
		return nil
	}
	return c.storeFiles()
}

func (c *Client) close() {
	if c.kernel != nil {
		_ = c.kernel.Close() // first: nothing that is closed after it waits for an answer
	}
	if c.wbMount != nil {
		_, _ = c.wbMount.conn.Close(), c.wbMount.mount.Close()
	}
	if c.log != nil {
		_ = c.log.Close()
	}
	if c.table != nil {
		_ = c.table.Close()
	}
	if c.proc >= 0 {
		_ = unix.Close(c.proc)
	}
	_, _ = c.root.Close(), c.mount.Close()
	c.kernel, c.wbMount, c.log, c.table, c.root, c.proc = nil, nil, nil, nil, nil, -1
}

// Mount is the mount of fsmount(2), which stays the client's. It can be attached once, by move_mount(2). It is busy
// for as long as the client has it.
func (c *Client) Mount() *os.File { return c.mount }

// Second is the second mount, or nil. It is of use to nobody else, but who aborts Mount must abort it, too.
func (c *Client) Second() *os.File {
	if c.wbMount == nil {
		return nil
	}
	return c.wbMount.mount
}

// Adopted reports whether the file system is that of an earlier process.
func (c *Client) Adopted() bool { return c.adopted }

// Run serves until ctx ends. With a keeper, programs wait for the next process from then on; else they get ENOTCONN.
func (c *Client) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	served := make(chan error, 1)
	go func() { served <- c.serve(serving, cancel) }()
	c.jobs.Go(func() {
		defer close(c.rootOpened)
		c.openRoot()
	})
	if c.syncHook != nil {
		c.jobs.Go(func() { c.syncHook.Run(ctx, c.mount) })
	}
	c.goLocked(c.probeSymbols)
	c.goLocked(c.watchMutexes)
	c.jobs.Go(func() { c.watcher.Run(ctx, func() bool { return c.wakeFutexWaiters(ctx) }) })
	c.connect(ctx)
	c.mu.Lock()
	close(c.stop)
	c.mu.Unlock()
	// Who notifies the kernel may need answers to come back.
	idle := make(chan struct{})
	go func() { c.jobs.Wait(); close(idle) }()
	defer stop()
	select {
	case <-idle:
	case <-time.After(kernelTimeout): // those of the next process
		return nil
	}
	stop()
	select {
	case err := <-served:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.close()
		return err
	case <-time.After(kernelTimeout): // so does a request that drops pages
		return nil
	}
}

// serve answers the kernel until ctx ends, and calls gone if a mount ends.
func (c *Client) serve(ctx context.Context, gone func()) error {
	var both errgroup.Group
	both.Go(func() error { return c.kernel.ServeInline(ctx, c.handleMainMount, gone) })
	if c.wbMount != nil {
		both.Go(func() error { return c.wbMount.conn.ServeInline(ctx, c.handleWBMount, gone) })
	}
	return both.Wait()
}

func (c *Client) stopped() bool {
	select {
	case <-c.stop:
		return true
	default:
		return false
	}
}

// start starts a goroutine that has Client.mu, unless Run is about to return.
func (c *Client) goLocked(job func()) {
	if c.stopped() {
		return
	}
	c.jobs.Go(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		job()
	})
}

// Sync waits until all changes so far are on the server's disk.
func (c *Client) Sync(ctx context.Context) error {
	c.mu.Lock()
	written := c.writeBackAll()
	c.mu.Unlock()
	select { // else ask tells why
	case <-written:
	case <-c.stop:
	case <-ctx.Done():
	}
	_, err := c.callContext(ctx, "sync", &rpc.Request{Op: rpc.Sync})
	return err
}

// Leave syncs, gives back all that this node holds, and takes its files from the keeper. Run is to end then.
func (c *Client) Leave(ctx context.Context) error {
	if err := c.Sync(ctx); err != nil {
		return err
	}
	if _, err := c.callContext(ctx, "leave", &rpc.Request{Op: rpc.Leave}); err != nil {
		return err
	}
	if c.config.Keeper == nil {
		return nil
	}
	return c.dropStoredFiles()
}

// signal wakes all who wait for something to change. Client.mu guards it.
type notifier struct{ c chan struct{} }

func (s *notifier) next() <-chan struct{} {
	if s.c == nil {
		s.c = make(chan struct{})
	}
	return s.c
}

func (s *notifier) wake() {
	if s.c != nil {
		close(s.c)
		s.c = nil
	}
}
