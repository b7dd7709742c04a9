package reservetest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/reserve"
	"ssi/internal/fuse"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// Array is an image that machines share.
type Array struct {
	image *os.File
	size  uint64
	mount *os.File // has a file for each Port, by its number
	stop  context.CancelFunc
	wg    sync.WaitGroup

	mu    sync.Mutex
	unit  Unit
	ports []*Port
}

// Port is how one life of a machine reaches an Array.
type Port struct {
	// OnCommand, if set within Array.With, is called before each reservation command.
	OnCommand func()

	array   *Array
	machine int
	loop    string // its device; it is not kept open, for its last close waits for this process
	socket  net.Listener
	cut     bool

	written, refused int
}

// Open makes an array of an image. It needs CAP_SYS_ADMIN.
func Open(image string) (a *Array, err error) {
	a = &Array{}
	if a.image, err = os.OpenFile(image, os.O_RDWR, 0); err != nil {
		return nil, err
	}
	size, err := a.image.Seek(0, io.SeekEnd)
	conn, mount, failed := fuse.Make("array", "array", 0, fuse.Terms{MaxWrite: 128 << 10})
	if err = errors.Join(err, failed); err != nil {
		return nil, errors.Join(err, a.image.Close())
	}
	ctx, stop := context.WithCancel(context.Background())
	a.size, a.mount, a.stop = uint64(size), mount, stop
	a.wg.Go(func() { _ = conn.ServeUntil(ctx, a.answer) })
	return a, nil
}

// Close ends it. Its loop devices go when nobody has them open or mounted.
func (a *Array) Close() error {
	for _, p := range a.ports {
		p.Cut()
		if f, err := os.Open(p.loop); err == nil {
			_, _ = unix.IoctlSetInt(int(f.Fd()), unix.LOOP_CLR_FD, 0), f.Close()
		}
	}
	a.stop()
	a.wg.Wait()
	return errors.Join(a.mount.Close(), a.image.Close())
}

// With calls f while no machine does anything.
func (a *Array) With(f func(*Unit)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f(&a.unit)
}

// answer answers the kernel; the file of port N is node N+2.
func (a *Array) answer(r *fuse.Request) {
	file := fuse.Attr{Mode: unix.S_IFREG | 0o600, Nlink: 1, Size: a.size}
	switch r.Op {
	case fuse.Lookup:
		n, _ := strconv.ParseUint(r.Name, 10, 32) // only Plug looks
		r.Entry(&fuse.Entry{Node: n + 2, Attr: file, EntryTTL: time.Hour, AttrTTL: time.Hour})
	case fuse.Getattr:
		if r.Node == fuse.Root {
			file.Mode = unix.S_IFDIR | 0o700
		}
		r.Attr(&file, time.Hour)
	case fuse.Open:
		r.Opened(fuse.Opened{How: fuse.OpenDirect | fuse.OpenNoFlush})
	case fuse.Read, fuse.Write:
		a.transfer(r)
	case fuse.Fsync, fuse.Release: // what was written outlasts a machine
		r.Error(0)
	default:
		r.Error(unix.ENOSYS)
	}
}

func (a *Array) transfer(r *fuse.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	p, in := a.ports[r.Node-2], r.IO()
	switch {
	case p.cut:
		r.Error(unix.EIO)
	case r.Op == fuse.Read:
		b := make([]byte, in.Size)
		n, _ := a.image.ReadAt(b, int64(in.Offset)) // a short read is an error of the device
		r.Data(b[:n])
	case !a.unit.Writes(p.machine):
		p.refused++
		r.Error(unix.EBADE)
	default:
		p.written++
		n, _ := a.image.WriteAt(r.Input, int64(in.Offset))
		r.Count(uint64(n))
	}
}

// Plug gives a machine the disk, as a device at a path.
func (a *Array) Plug(machine int, device string) (p *Port, err error) {
	p = &Port{array: a, machine: machine}
	a.mu.Lock()
	name := strconv.Itoa(len(a.ports))
	a.ports = append(a.ports, p)
	a.mu.Unlock()
	var st unix.Stat_t
	if err = sys.Control(a.mount, func(dir int) error { return p.attach(dir, name) }); err == nil {
		err = unix.Stat(p.loop, &st)
	}
	if err == nil {
		err = unix.Mknod(device, unix.S_IFBLK|0o600, int(st.Rdev))
	}
	if err == nil {
		p.socket, err = net.Listen("unix", device+reserve.HelperSuffix)
	}
	if err != nil {
		return nil, fmt.Errorf("plug in %s: %w", device, err)
	}
	a.wg.Go(p.serve)
	return p, nil
}

// attach makes its loop device: loop(4).
func (p *Port) attach(dir int, name string) error {
	file, err := unix.Openat(dir, name, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(file) }()
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return err
	}
	defer func() { _ = control.Close() }()
	for {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return err
		}
		loop, err := os.OpenFile("/dev/loop"+strconv.Itoa(n), os.O_RDWR, 0)
		if err != nil {
			return err
		}
		if err = unix.IoctlLoopConfigure(int(loop.Fd()), &unix.LoopConfig{Fd: uint32(file)}); err == nil {
			p.loop = loop.Name()
		}
		if _ = loop.Close(); !errors.Is(err, unix.EBUSY) { // else somebody was faster
			return err
		}
	}
}

// serve answers commands until it is cut.
func (p *Port) serve() {
	for {
		conn, err := p.socket.Accept()
		if err != nil {
			return
		}
		_ = conn.SetDeadline(time.Now().Add(time.Second)) // its machine may stand still
		var c reserve.Command
		b := make([]byte, binary.Size(c))
		if _, err := io.ReadFull(conn, b); err == nil && wire.Decode(b, &c) {
			status := []byte{0}
			p.array.With(func(u *Unit) {
				if p.OnCommand != nil {
					p.OnCommand()
				}
				err = u.Do(p.machine, c)
			})
			if err != nil {
				status[0] = reserve.StatusConflict
			}
			_, _ = conn.Write(status)
		}
		_ = conn.Close()
	}
}

// Cut is for a machine that loses its power: nothing more of it reaches the disk.
func (p *Port) Cut() {
	p.array.With(func(*Unit) { p.cut = true })
	if p.socket != nil {
		_ = p.socket.Close()
	}
}

// Written is how many of its writes were carried out.
func (p *Port) Written() (n int) {
	p.array.With(func(*Unit) { n = p.written })
	return n
}

// Refused is how many of its writes were, for the reservation.
func (p *Port) Refused() (n int) {
	p.array.With(func(*Unit) { n = p.refused })
	return n
}
