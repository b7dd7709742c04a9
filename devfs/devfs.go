package devfs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/iod"
	"ssi/devfs/nbd"
	"ssi/devfs/remote"
	"ssi/internal/api"
	"ssi/internal/fuse"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/rate"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

const (
	keptOwn, keptOthers = "devices that others have open", "devices of other nodes"
	namesFile           = keeper.RunDir + "/dev.names"

	maxRequests, maxOfUser = 8192, 1024
)

// Config is what Devices need.
type Config struct {
	Host   *iod.Host
	InView func(func() error) error // calls a function in the mount namespace of users; fails until there is one
	Load   func(module string) error
	Wait   func() time.Duration // for a node that has died
}

// Devices is those of the other nodes for this one, and those of this one for them.
type Devices struct {
	Config
	log      *slog.Logger
	server   *remote.Server
	shelf    *keeper.Shelf
	names    *names
	listings listings
	buffers  remote.Buffers
	requests rate.Quota
	hasCUSE  func() bool
	nbd      func() *nbd.Driver // nil if there is none
	left     []leftover
	relays   atomic.Int32 // that are copying

	ctx context.Context
	wg  sync.WaitGroup

	mu    sync.Mutex
	files map[uint64]*file // by their handles
	told  rate.Each[uint32]
}

// record is what PID 1 keeps of something beside its files.
type record struct {
	Kind  string
	Inode uint64
	Terms fuse.Terms // of a channel, as is the next
	Salt  uint64
	State []byte        // remote.State of a file, disk or relay
	Key   uint64        // of a file: by which who polls it is woken
	Modes *unix.Termios // of a relay: those that the terminal had
}

// The kinds of records.
const kindChannel, kindFile, kindDisk, kindRelay = "channel", "file", "disk", "relay"

// leftover is what an earlier life had.
type leftover struct {
	record
	files []*os.File
	kept  *remote.Kept
}

// New takes over what an earlier life of the role has left, and has the other nodes answered.
func New(c Config) (*Devices, error) {
	h := c.Host
	d := &Devices{Config: c, log: h.Log.With("op", "devfs"), files: map[uint64]*file{},
		told: rate.Each[uint32]{Of: rate.Bucket{Burst: 3, Every: time.Second}, Max: 256, Replace: true}}
	d.hasCUSE, d.nbd = sync.OnceValue(d.findCUSE), sync.OnceValue(d.findNBD)
	own, err := keeper.NewShelf()
	if err == nil {
		d.shelf, err = keeper.NewShelf()
	}
	if err == nil {
		d.names, err = openNames(namesFile)
	}
	if err != nil {
		return nil, fmt.Errorf("devices: %w", err)
	}
	if err := sys.FlushesIO(); err != nil {
		d.log.Debug("writes to disks of other nodes may stall when memory is short", "err", err)
	}
	d.server = remote.NewServer(remote.Config{Dev: "/dev", Sys: "/sys", Nodes: h, Shelf: own,
		Wait: c.Wait, Log: h.Log, FencedSince: h.FencedSince, Sections: &h.Sections})
	d.server.Register(h.Transport)
	h.API.Handle(api.MethodDevices, api.Limited(false, api.Answers(d.inventory)))
	if err := errors.Join(h.Keep.Replace(keptOwn, own, d.server.Adopt),
		h.Keep.Replace(keptOthers, d.shelf, d.inherit)); err != nil {
		return nil, fmt.Errorf("devices: %w", err)
	}
	return d, nil
}

// inherit keeps a set of the old shelf on the new one. Of two for the same thing one is enough: they differ in what
// is told again or found out again.
func (d *Devices) inherit(set []*os.File) {
	text, files := remote.Unpack(set)
	l := leftover{files: files, kept: &remote.Kept{}}
	if err := errors.Join(json.Unmarshal(text, &l.record), l.kept.Put(d.shelf, text, files...)); err != nil {
		d.log.Warn("a device of another node is lost", "err", err)
		l.drop()
		return
	}
	d.left = append(d.left, l)
}

func (l *leftover) drop() {
	l.kept.Drop()
	remote.CloseAll(l.files)
}

func (d *Devices) keep(k *remote.Kept, r record, f *remote.File, files ...*os.File) (err error) {
	if f != nil {
		if r.State, err = proto.Marshal(f.State()); err != nil {
			return err
		}
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return k.Put(d.shelf, text, files...)
}

// Run serves until ctx ends. All stays open for the next life.
func (d *Devices) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer d.wg.Wait()
	defer cancel()
	d.ctx = ctx
	d.wg.Go(func() { d.server.Run(ctx) })
	tree := d.resume()
	for range retry.Until(ctx, 10*time.Millisecond, time.Second) {
		if err := d.serveTree(tree); err != nil {
			d.log.Warn("/cluster/nodeN/dev is not available", "err", err)
			_ = d.mark() // nobody is to wait for it
			<-ctx.Done()
		}
		tree = nil
	}
	return nil
}

// resume goes on with what was left, and returns the tree if there is one.
func (d *Devices) resume() (tree *channel) {
	channels := map[uint64]*channel{}
	for _, l := range d.left {
		if l.Kind != kindChannel {
			continue
		}
		if conn, err := fuse.Adopt(l.files[0], l.Terms); err == nil {
			channels[l.Inode] = &channel{conn: conn, salt: l.Salt, kept: l.kept, device: d.names.get(l.Inode)}
		}
	}
	tree = channels[fuse.Root]
	for _, l := range d.left {
		if l.Kind != kindChannel && !d.resumeOpen(l, channels) {
			l.drop()
		}
	}
	for _, c := range channels {
		_ = c.conn.Resend() // else it is gone, which its server notices
		if c != tree {
			d.serveChar(c)
		}
	}
	d.left = nil
	return tree
}

// resumeOpen goes on with an open device, if it can and does not have it yet.
func (d *Devices) resumeOpen(l leftover, channels map[uint64]*channel) bool {
	var s remote.State
	n := d.names.get(l.Inode)
	if proto.Unmarshal(l.State, &s) != nil || n == nil {
		return false
	}
	f, c := remote.Resume(d.Host, &s), channels[l.Inode]
	if n.Plain {
		c = channels[fuse.Root]
	}
	switch {
	case l.Kind == kindFile && c != nil && d.file(s.Open.GetSession()) == nil:
		d.addFile(c, n, f, l.kept, l.Key)
	case l.Kind == kindDisk && n.disk == nil && d.nbd() != nil:
		d.resumeDisk(n, f, l)
	case l.Kind == kindDisk: // either socket may be the one that the kernel has
		hangUp(l.files)
		return false
	case l.Kind == kindRelay && n.relay == nil:
		d.run(n, f)
		d.startRelay(n, &relay{file: f, master: l.files[0], kept: l.kept, modes: *l.Modes})
	default:
		return false
	}
	return true
}

// serveTree serves the tree until somebody unmounts it. If there is none it makes one.
func (d *Devices) serveTree(c *channel) (err error) {
	var mount *os.File
	if _, err := os.Stat(api.DevicesMark); err != nil && c != nil { // it may not have been mounted
		c.close()
		c = nil
	}
	if c == nil {
		var conn *fuse.Conn
		conn, mount, err = fuse.Make("ssi", "ssi-dev", unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC,
			fuse.Terms{MaxWrite: remote.MaxDisk, Flags: fuse.ParallelDirops | fuse.AtomicTruncate})
		if err != nil {
			return err
		}
		if c, err = d.newChannel(conn, fuse.Root); err != nil {
			return errors.Join(err, mount.Close())
		}
		d.wg.Go(func() { d.place(mount) })
	}
	err = d.serve(d.ctx, c, d.handleTree)
	if d.ctx.Err() == nil {
		c.close()
		_ = os.Remove(api.DevicesMark) // it is written anew
	}
	return err
}

// place mounts the tree for users, as soon as they have a view. When they get another root, /run goes along.
func (d *Devices) place(mount *os.File) {
	defer func() { _ = mount.Close() }()
	for range retry.Until(d.ctx, 10*time.Millisecond, time.Second) {
		if d.InView(func() error {
			_ = unix.Mkdir(api.DevicesDir, 0o755) // else it is there, or the next line fails
			return unix.MoveMount(int(mount.Fd()), "", unix.AT_FDCWD, api.DevicesDir, unix.MOVE_MOUNT_F_EMPTY_PATH)
		}) != nil {
			continue
		}
		if err := d.mark(); err != nil {
			d.log.Warn("/cluster/nodeN/dev is slow", "err", err)
		}
		return
	}
}

func (d *Devices) mark() error {
	return whole.Write(api.DevicesMark, 0o644, []byte(d.Host.Self.String()))
}

// channel is a connection to the kernel: that of the tree, or of a device of CUSE.
type channel struct {
	conn   *fuse.Conn
	salt   uint64 // with the number of the request that opens a file, it is that of its session
	kept   *remote.Kept
	device *inode // nil for the tree
}

// newChannel takes conn.
func (d *Devices) newChannel(conn *fuse.Conn, inode uint64) (*channel, error) {
	c := &channel{conn: conn, salt: rand.Uint64(), kept: &remote.Kept{}, device: d.names.get(inode)}
	err := d.keep(c.kept, record{Kind: kindChannel, Inode: inode, Terms: conn.Terms(), Salt: c.salt}, nil, conn.File())
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return c, nil
}

func (c *channel) close() {
	c.kept.Drop()
	_ = c.conn.Close()
}

// serve has each request handled in a goroutine of its own. What a handler does not answer gets its error.
func (d *Devices) serve(ctx context.Context, c *channel, handle func(*channel, *fuse.Request) error) error {
	return c.conn.ServeInline(ctx, func(r *fuse.Request) {
		if d.requests.Take(r.UID, maxRequests, maxOfUser) {
			defer d.requests.Give(r.UID)
		} else if r.Op != fuse.Release {
			r.Error(unix.EAGAIN)
			return
		}
		r.Detach()
		if err := handle(c, r); d.ctx.Err() == nil {
			r.Error(sys.Errno(err))
		}
	}, func() {})
}

// run has the answers of an open device read.
func (d *Devices) run(n *inode, f *remote.File) {
	d.wg.Go(func() {
		if err := f.Run(d.ctx); err != nil {
			d.log.Warn("a device that is in use is lost", "device", n.public(), "err", err)
		}
	})
}

// dial opens a device on its node.
func (d *Devices) dial(ctx context.Context, n *inode, o *remote.Open) (*remote.File, error) {
	o.Path, o.Wait = n.Path, int64(d.Wait())
	f, err := remote.Dial(ctx, d.Host, n.Node, o)
	if err != nil {
		return nil, interruptedOr(ctx, err)
	}
	d.run(n, f)
	return f, nil
}

// interruptedOr is EINTR if that is why a call has failed.
func interruptedOr(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return unix.EINTR
	}
	return err
}

// load loads a driver, if this node has the kernel to itself: the numbers of devices are those of the machine.
func (d *Devices) load(module string) error {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if !slices.ContainsFunc(proc.Mounts(string(mounts)), func(m proc.Mount) bool {
		return m.Dir == "/dev" && m.Kind == "devtmpfs"
	}) {
		return errors.Join(errors.New("/dev is not a devtmpfs"), err)
	}
	if _, err := os.Stat("/sys/module/" + module); err == nil {
		return nil
	}
	return d.Load(module)
}

func (d *Devices) findCUSE() bool {
	err := d.load("cuse")
	if err != nil {
		d.log.Info("character devices of other nodes are regular files here", "why", err)
	}
	return err == nil
}

func (d *Devices) findNBD() (driver *nbd.Driver) {
	err := d.load("nbd")
	if err == nil {
		driver, err = nbd.Open()
	}
	if err != nil {
		d.log.Info("disks of other nodes are regular files here", "why", err)
	}
	return driver
}

// InUse reports whether a device is open between this node and another.
func (d *Devices) InUse() bool {
	d.mu.Lock()
	open := len(d.files)
	d.mu.Unlock()
	return open > 0 || d.server.InUse()
}

// Volatile reports whether a controlling terminal is relayed. Its data in transit is not stored.
func (d *Devices) Volatile() bool { return d.relays.Load() > 0 }
