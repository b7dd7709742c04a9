package remote

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/devfs/class"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	again       = -int64(unix.EAGAIN)
	interrupted = -int64(unix.EINTR)
	// restTime is how long a driver is left alone that has no poll(2), or whose poll was wrong.
	restTime = 5 * time.Millisecond
)

func result(n int, err error) int64 {
	if err != nil {
		return -int64(sys.Errno(err))
	}
	return int64(n)
}

// do carries out a request. data has room for what it reads.
func (x *session) do(ctx context.Context, h head, data []byte) (ret int64, answer []byte) {
	fd := int(x.fd.Load())
	switch {
	case h.Op == opControl:
		return x.control(ctx, fd, h.ID, data)
	case h.Op == opPoll:
		for {
			events := sys.Events(fd, int16(h.Arg))
			if events != 0 || h.Flags&flagWait == 0 || !await(ctx, fd, uint32(h.Arg)) {
				return int64(uint16(events)), nil
			}
		}
	case h.Op == opAdmit && x.class() == class.Disk:
		return result(0, x.admit(ctx, data)), nil
	case x.class() == class.Disk:
		var n int
		// All users of a node share its session for a disk, so the first opener's share must not limit it.
		ret = result(0, x.s.inDriver(ctx, 0, func() (err error) { n, err = onDisk(fd, h, data); return err }))
		if ret == 0 {
			ret = int64(n)
		}
	case len(data) > MaxStream || h.Op != opRead && h.Op != opWrite:
		return -int64(unix.EINVAL), nil
	default:
		n := x.notes.take(h.ID)
		defer n.leave()
		if h.Op == opWrite {
			return x.write(ctx, fd, n, data, h.Flags&flagWait != 0), nil
		}
		ret = x.read(ctx, fd, n, len(data), h.Flags&flagWait != 0)
		copy(data, n.data()[:max(ret, 0)])
	}
	if h.Op == opRead {
		answer = data[:min(max(ret, 0), int64(len(data)))]
	}
	return ret, answer
}

func onDisk(fd int, h head, data []byte) (int, error) {
	switch h.Op {
	case opRead:
		return unix.Pread(fd, data, h.Arg)
	case opWrite:
		if h.Flags&flagSync != 0 {
			return unix.Pwritev2(fd, [][]byte{data}, h.Arg, unix.RWF_DSYNC)
		}
		return unix.Pwrite(fd, data, h.Arg)
	case opFlush:
		return 0, unix.Fdatasync(fd)
	case opTrim:
		ne := binary.NativeEndian
		_, err := sys.Ioctl(fd, unix.BLKDISCARD, ne.AppendUint64(ne.AppendUint64(nil, uint64(h.Arg)), uint64(h.Size)))
		if errors.Is(err, unix.EOPNOTSUPP) { // it is advice, and nbd knows no error but EIO
			err = nil
		}
		return 0, err
	}
	return 0, unix.EINVAL
}

// try makes a system call that is not to sleep; while it does, the note says that its result is not known.
func (x *session) try(ctx context.Context, n note, call func() (int, error)) int64 {
	var done int
	err := x.s.inDriver(ctx, x.state.Open.GetCaller().GetUser(), func() (err error) {
		n.set(unknown)
		for done, err = call(); errors.Is(err, unix.EINTR); done, err = call() {
		}
		return err
	})
	return result(done, err)
}

// read reads into a note, unless that has been done.
func (x *session) read(ctx context.Context, fd int, n note, size int, wait bool) int64 {
	if n.result() != again {
		return n.result()
	}
	limited := ctx
	if wait && x.class() == class.Terminal {
		// With O_NONBLOCK a terminal goes by neither MIN nor TIME of termios(3); its poll(2) goes by MIN.
		if t, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil && t.Lflag&unix.ICANON == 0 {
			least, tenths := int(t.Cc[unix.VMIN]), t.Cc[unix.VTIME]
			if least == 0 && tenths > 0 {
				var cancel context.CancelFunc
				limited, cancel = context.WithTimeout(ctx, time.Duration(tenths)*time.Second/10)
				defer cancel()
			} else if least > 1 && least <= size {
				await(ctx, fd, unix.POLLIN)
			}
		}
	}
	for tries := 0; ; tries++ {
		leave := x.s.c.Sections.Enter(nil)
		ret := x.try(ctx, n, func() (int, error) { return unix.Read(fd, n.data()[:size]) })
		if ret != interrupted {
			n.set(ret)
		}
		if leave(); ret != again || !wait {
			return ret
		}
		if tries > 0 {
			_ = retry.Pause(limited, restTime) // the next line notices
		}
		if !await(limited, fd, unix.POLLIN) {
			if ctx.Err() == nil {
				return 0
			}
			return interrupted
		}
	}
}

// write writes what has not been written of data, as the note knows.
func (x *session) write(ctx context.Context, fd int, n note, data []byte, wait bool) int64 {
	done := n.result()
	if done != again && (done < 0 || !wait || done >= int64(len(data))) {
		return done
	}
	for {
		leave := x.s.c.Sections.Enter(nil)
		ret := x.try(ctx, n, func() (int, error) { return unix.Write(fd, data[max(done, 0):]) })
		if ret >= 0 {
			done = max(done, 0) + ret
		} else if done < 0 && ret != interrupted {
			done = ret
		}
		n.set(done)
		leave()
		// The short write of another device, such as a tape at its end, is its last word.
		if more := ret == again || ret > 0 && x.class() == class.Terminal; !wait || !more || done == int64(len(data)) {
			return done
		}
		if ret == again {
			_ = retry.Pause(ctx, restTime) // the next line notices
		}
		if !await(ctx, fd, unix.POLLOUT) {
			if done == again {
				return interrupted
			}
			return done
		}
	}
}

// control carries out an ioctl that the class has.
func (x *session) control(ctx context.Context, fd int, id uint64, data []byte) (int64, []byte) {
	var c Control
	err := proto.Unmarshal(data, &c)
	sizes, travels := x.class().Ioctl(c.Command)
	if err != nil || !travels || len(c.Input) != sizes.In {
		return -int64(unix.ENOTTY), nil
	}
	// The rest of it is for a driver whose structure is longer than the table knows.
	arg, keep := make([]byte, class.MaxIoctl), func(int64) {}
	if x.notes != nil {
		n := x.notes.take(id)
		defer n.leave()
		if arg, keep = n.data(), n.set; n.result() != again {
			return n.result(), bytes.Clone(arg[:sizes.Out])
		}
	}
	defer x.s.c.Sections.Enter(nil)()
	clear(arg[copy(arg, c.Input):max(sizes.In, sizes.Out)])
	var done int
	err = x.s.as(ctx, c.Caller, func() (err error) {
		if keep(unknown); sizes == (class.Ioctl{}) {
			done, err = sys.IoctlValue(fd, uintptr(c.Command), c.Value)
		} else {
			done, err = sys.Ioctl(fd, uintptr(c.Command), arg)
		}
		return err
	})
	ret := result(done, err)
	if keep(ret); ret == interrupted {
		keep(again)
	}
	return ret, bytes.Clone(arg[:sizes.Out])
}

// await waits until a device may have one of some events, and is false if ctx has ended before. Many may wait for one
// device, each in an epoll of its own and without a thread.
func await(ctx context.Context, fd int, events uint32) bool {
	ep, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return retry.Pause(ctx, restTime) == nil
	}
	err = errors.Join(unix.SetNonblock(ep, true), unix.EpollCtl(ep, unix.EPOLL_CTL_ADD, fd,
		&unix.EpollEvent{Events: events}))
	f := os.NewFile(uintptr(ep), "epoll")
	defer func() { _ = f.Close() }()
	raw, failed := f.SyscallConn()
	if err == nil && failed == nil {
		defer context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) })()
		err = raw.Read(func(uintptr) bool { return sys.Events(ep, unix.POLLIN) != 0 })
	}
	if err != nil || failed != nil {
		return retry.Pause(ctx, restTime) == nil
	}
	return ctx.Err() == nil
}
