package devshm

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/retry"
)

// spliceTime is how long pages stay cached for the splice(2) that asked for them. A slower one asks again.
const spliceTime = time.Millisecond

// fillCache answers a Read for the page cache.
//
// Some kernels serve sendfile(2) and splice(2) from the page cache despite fuse.OpenDirect, and nothing reports the
// stores to a mapping that make this cache stale. All kernels bypass it for O_DIRECT (do_splice_read in fs/splice.c),
// which changes nothing else on this file system. So the first such call gets that flag set on its file, and its pages
// are dropped afterwards.
func (q request) fillCache() error {
	const sendfile32, sendfile64, splice32 = 187, 239, 313 // on i386
	fd, splices := q.argument(map[int]int{unix.SYS_SENDFILE: 1, unix.SYS_SPLICE: 0, sendfile32: 1, sendfile64: 1,
		splice32: 0})
	switch {
	case !splices && homeOf(q.Node) != 0: // a private mapping
		return q.transfer()
	case !splices:
		return unix.EINVAL // readahead ignores the error
	case q.IO().Flags&unix.O_DIRECT == 0:
		if err := q.setDirect(int32(fd)); err != nil {
			return unix.EINVAL
		}
	}
	if err := q.transfer(); err != nil {
		return err
	}
	_ = retry.Pause(q.ctx, spliceTime) // the pages are dropped in either case
	return q.s.conn.Invalidate(q.Node, true)
}

// setDirect sets O_DIRECT on a descriptor that the sender of the request has for its file.
func (q request) setDirect(fd int32) error {
	const thread = unix.O_EXCL // PIDFD_THREAD
	pidfd, err := unix.PidfdOpen(int(q.PID), thread)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	own, err := unix.PidfdGetfd(pidfd, int(fd), 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(own) }()
	if node, _ := q.s.nodeAt(pathOf(own)); node != q.Node {
		return unix.EBADF
	}
	flags, err := unix.FcntlInt(uintptr(own), unix.F_GETFL, 0)
	if err == nil {
		_, err = unix.FcntlInt(uintptr(own), unix.F_SETFL, flags|unix.O_DIRECT)
	}
	return err
}

// copyRange answers CopyFileRange, which the kernel would otherwise do through the page cache.
func (q request) copyRange() error {
	q.Detach()
	in := q.RangeIn()
	reply, err := q.do(homeOf(q.Node), &Request{Op: uint32(fuse.Read), Node: q.Node, Offset: in.Offset,
		Size: in.Length})
	if err == nil && len(reply.GetData()) > 0 {
		reply, err = q.do(homeOf(in.To.Node), &Request{Op: uint32(fuse.Write), Node: in.To.Node, Offset: in.To.Offset,
			Data: reply.GetData()})
	}
	if err == nil {
		err = q.dropSetGID(reply.GetAttr())
	}
	if errors.Is(err, unix.ESTALE) {
		return unix.EIO
	} else if err == nil {
		q.Count(reply.GetCount())
	}
	return err
}
