package devfs

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/devfs/nbd"
	"ssi/devfs/remote"
	"ssi/internal/fuse"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// busyTime is how long a device of nbd that has been disconnected may take to be free.
const busyTime = 5 * time.Second

// disk is one of another node that is connected to a device of nbd.
//
// It is connected for who is about to use it. When these have it open, the kernel is told to disconnect it at its last
// close: so the next user finds nothing in the cache, and its own node has it again at once.
type disk struct {
	*Devices
	inode  *inode
	file   *remote.File
	kept   *remote.Kept
	coming int           // callers that are about to open it; under inode.turn
	gone   chan struct{} // closed when it is disconnected, and closed on its node

	mu     sync.Mutex
	socket *os.File // ours of the pair; PID 1 has it too, so that the kernel just waits while the role is away
}

// useDisk has a disk connected and open on its node as the caller needs it, until his system call has it.
func (d *Devices) useDisk(ctx context.Context, r *fuse.Request, n *inode, caller intent) error {
	o := &remote.Open{Session: rand.Uint64(), Flags: caller.flags & (unix.O_EXCL | unix.O_NONBLOCK), Direct: true,
		Caller: callerOf(r), ReadOnlyWillDo: caller.act == claims}
	if caller.flags&unix.O_ACCMODE != unix.O_RDONLY { // to write a part of a block the kernel reads it
		o.Flags |= unix.O_RDWR
	}
	if err := n.lock(ctx); err != nil {
		return err
	}
	defer n.unlock()
	err := nbd.ErrNotConnected
	if n.disk != nil {
		err = n.disk.join(ctx, o)
	}
	if errors.Is(err, nbd.ErrNotConnected) {
		err = d.connect(ctx, n, o)
	}
	if n.disk != nil {
		n.disk.expect(func() {
			if err == nil {
				caller.awaitReturn(d.ctx)
			}
		})
	}
	if errors.Is(err, errStillUsed) {
		d.tell(r, n, errStillUsed.Error())
	}
	return err
}

var errStillUsed = errors.New("the disk was lost while in use on this node; unmount or close it first")

// join lets one more user in. If it was just being disconnected, it waits for that.
func (k *disk) join(ctx context.Context, o *remote.Open) error {
	index, driver := k.inode.index, k.nbd()
	err := driver.EndOnClose(index, false)
	if err == nil {
		k.touch(true) // which waits for a close that has not heard of it
		err = driver.EndOnClose(index, false)
	}
	if errors.Is(err, nbd.ErrNotConnected) {
		select {
		case <-k.gone:
			k.inode.disk = nil
		case <-ctx.Done():
			return unix.EINTR
		}
	}
	if err != nil {
		return err
	} else if k.file.Err() != nil {
		return errStillUsed
	} else if err := k.file.Admit(ctx, o); err != nil {
		return err
	}
	return k.save(nil)
}

// touch opens the device and closes it. With forget it drops what is cached: its node may have written since.
func (k *disk) touch(forget bool) {
	fd, err := unix.Open(nbd.Path(k.inode.index), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		k.log.Warn("cannot disconnect a remote disk", "device", k.inode.public(), "err", err)
		return
	}
	if forget {
		_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) // the arguments are good
	}
	_ = unix.Close(fd)
}

// expect keeps it connected until wait has returned. The caller has the turn of the inode.
func (k *disk) expect(wait func()) {
	k.coming++
	k.wg.Go(func() {
		wait()
		if k.inode.lock(k.ctx) != nil {
			return
		}
		defer k.inode.unlock()
		if k.coming--; k.coming == 0 && k.inode.disk == k && k.nbd().EndOnClose(k.inode.index, true) == nil {
			k.touch(false) // they may have closed it already
		}
	})
}

func (d *Devices) connect(ctx context.Context, n *inode, o *remote.Open) error {
	f, err := d.dial(ctx, n, o)
	if err != nil {
		return err
	}
	k := &disk{Devices: d, inode: n, file: f, kept: &remote.Kept{}, gone: make(chan struct{})}
	shape := nbd.Geometry{Size: f.Opened.Size, BlockSize: f.Opened.BlockSize, ReadOnly: f.Opened.ReadOnly}
	conn, err := k.plug(func(theirs *os.File) (err error) {
		limited, cancel := context.WithTimeout(ctx, busyTime)
		defer cancel()
		err = unix.EINTR
		for range retry.Until(limited, time.Millisecond, 100*time.Millisecond) {
			if err = d.nbd().Connect(n.index, shape, theirs); !errors.Is(err, unix.EBUSY) {
				break
			}
		}
		return err
	})
	if err != nil {
		d.log.Warn("cannot connect a remote disk", "device", n.public(), "err", err)
		k.end()
		return err
	}
	n.disk = k
	d.wg.Go(func() { k.serve(conn) })
	return nil
}

// plug makes a new pair of sockets, and has one given to the kernel.
func (k *disk) plug(give func(theirs *os.File) error) (net.Conn, error) {
	conn, theirs, err := sys.SocketPair(unix.SOCK_STREAM, "a disk")
	if err != nil {
		return nil, err
	}
	defer func() { _ = theirs.Close() }()
	socket, err := conn.(*net.UnixConn).File()
	if err == nil {
		err = k.save(socket)
	}
	if err == nil {
		for _, f := range []*os.File{socket, theirs} {
			_ = sys.Control(f, func(fd int) error { // else it takes more turns for a large request
				return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, remote.MaxDisk)
			})
		}
		err = give(theirs)
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// save has PID 1 keep it as it is now, and with another socket if there is one.
func (k *disk) save(socket *os.File) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if socket != nil {
		hangUp([]*os.File{k.socket})
		_, k.socket = k.socket.Close(), socket
	} else if k.socket == nil {
		return nil
	}
	return k.keep(k.kept, record{Kind: kindDisk, Inode: k.inode.id}, k.file, k.socket)
}

// hangUp ends sockets for all who have them.
func hangUp(sockets []*os.File) {
	for _, f := range sockets {
		if f != nil {
			_ = sys.Control(f, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RDWR) }) // else it has ended
		}
	}
}

// resumeDisk goes on with that of an earlier life, which may have read half a request: its socket is replaced.
func (d *Devices) resumeDisk(n *inode, f *remote.File, l leftover) {
	n.disk = &disk{Devices: d, inode: n, file: f, kept: l.kept, gone: make(chan struct{}), socket: l.files[0]}
	k := n.disk
	d.run(n, f)
	k.expect(func() { _ = retry.Pause(d.ctx, runTime) })
	d.wg.Go(func() { k.serve(nil) })
}

// serve answers the kernel until the device is disconnected, or the role ends.
func (k *disk) serve(conn net.Conn) {
	for range retry.Until(k.ctx, time.Millisecond, time.Second) {
		var err error
		if conn == nil {
			conn, err = k.plug(func(theirs *os.File) error { return k.nbd().Replace(k.inode.index, theirs) })
		}
		if err == nil {
			c := conn
			stop := context.AfterFunc(k.ctx, func() { _ = c.Close() })
			err = nbd.Serve(k.ctx, c, k)
			_, _, conn = stop(), c.Close(), nil
		}
		if err == nil || errors.Is(err, nbd.ErrNotConnected) {
			k.end()
			return
		}
	}
	if machineEnds() { // there is no next life that the last sync(2) could wait for
		_ = k.nbd().Disconnect(k.inode.index)
	}
}

func (k *disk) end() {
	k.file.Close()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.kept.Drop()
	_, k.socket = k.socket.Close(), nil
	close(k.gone)
}

// Buffer and the following are nbd.Disk.
func (k *disk) Buffer(n int) ([]byte, func()) { return k.buffers.Get(n) }

func (k *disk) ReadAt(ctx context.Context, b []byte, offset int64) error {
	n, err := k.file.ReadAt(ctx, remote.Request{}, b, offset)
	return all(n, len(b), err)
}

func (k *disk) WriteAt(ctx context.Context, b []byte, offset int64, sync bool) error {
	n, err := k.file.WriteAt(ctx, remote.Request{}, b, offset, sync)
	return all(n, len(b), err)
}

func (k *disk) Flush(ctx context.Context) error { return k.file.Flush(ctx, remote.Request{}) }

func (k *disk) Trim(ctx context.Context, offset int64, length uint32) error {
	return k.file.Trim(ctx, offset, length)
}

func all(done, asked int, err error) error {
	if err == nil && done < asked {
		return fmt.Errorf("incomplete transfer: %w", unix.EIO)
	}
	return err
}
