package devshm

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// spliceTime is how long pages stay cached for the splice(2) that asked for them. A slower one asks again.
	spliceTime = time.Millisecond
	// maxCopies is the maximum number of open files on which one request sets O_DIRECT.
	maxCopies = 1024
)

// directScan identifies a search for the descriptors of a file. It is current until the next open.
type directScan struct {
	node    uint64
	handles uint32 // Server.handles before the search
}

// fillCache answers a Read for the page cache.
//
// Some kernels serve sendfile(2) and splice(2) from the page cache despite fuse.OpenDirect, and nothing reports the
// stores to a mapping that make this cache stale. All kernels bypass it for O_DIRECT (do_splice_read in fs/splice.c),
// which changes nothing else on this file system. So every descriptor of the file gets that flag before a page enters
// the cache. A later open empties the cache (fuse_open in fs/fuse/file.c).
func (q request) fillCache() error {
	const sendfile32, sendfile64, splice32 = 187, 239, 313 // on i386
	fd, splices := q.argument(map[int]int{unix.SYS_SENDFILE: 1, unix.SYS_SPLICE: 0, sendfile32: 1, sendfile64: 1,
		splice32: 0})
	if !splices && homeOf(q.Node) == 0 { // only private mappings of remote files need the cache
		return unix.EINVAL // readahead ignores the error
	}
	d := directSetter{s: q.s, node: q.Node}
	// close(2) can wait for a write, which waits for the pages of this request. So it follows the answer.
	defer d.close()
	var err error
	if splices {
		err = d.set(int(q.PID), int32(fd))
	}
	if err == nil && (!splices || !q.s.openOnce(q.Node)) {
		err = d.setAll()
	}
	if err != nil {
		err = unix.EINVAL // programs fall back to read(2)
	} else {
		err = q.transfer()
	}
	if err != nil && q.ctx.Err() == nil { // a daemon that is stopping leaves the request to the next
		q.Error(sys.Errno(err))
	}
	if err != nil || !splices {
		return err
	}
	_ = retry.Pause(q.ctx, spliceTime) // the pages are dropped in either case
	return q.s.conn.Invalidate(q.Node, true)
}

// openOnce reports whether a file is known to have a single open file description on this node.
func (s *Server) openOnce(node uint64) bool {
	opens := s.count(node, 0)
	s.held.change(node, func(f *file) { opens = f.opens })
	return opens == 1 && !s.adopted // the opens of an earlier daemon are not counted
}

// directSetter sets O_DIRECT on the descriptors that other processes have for one file.
type directSetter struct {
	s      *Server
	node   uint64
	copies []int // of those descriptors
}

// setAll changes the descriptors of all processes.
func (d *directSetter) setAll() error {
	scan := directScan{d.node, d.s.handles.Load()}
	if last := d.s.lastScan.Load(); last != nil && *last == scan {
		return nil
	}
	for pid, fd := range descriptorsOf(sys.FileID{Device: d.s.device, Inode: d.s.inode(d.node)}) {
		// ESRCH and EBADF mean that the descriptor is gone.
		if err := d.set(pid, fd); err != nil && !errors.Is(err, unix.ESRCH) && !errors.Is(err, unix.EBADF) {
			return err
		}
	}
	d.s.lastScan.Store(&scan)
	return nil
}

// set changes one descriptor of a thread.
func (d *directSetter) set(tid int, fd int32) error {
	info, _ := proc.File(tid, fmt.Sprint("fdinfo/", fd)) // the calls below report an error
	shown, _ := strconv.ParseUint(string(bytes.TrimSpace(proc.Field(info, "flags"))), 8, 32)
	if shown&(unix.O_DIRECT|unix.O_PATH) != 0 || shown&unix.O_ACCMODE == unix.O_WRONLY {
		return nil
	} else if len(d.copies) == maxCopies {
		return unix.EMFILE
	}
	const thread = unix.O_EXCL // PIDFD_THREAD
	pidfd, err := unix.PidfdOpen(tid, thread)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	own, err := unix.PidfdGetfd(pidfd, int(fd), 0)
	if err != nil {
		return err
	}
	d.copies = append(d.copies, own)
	if node, _ := d.s.nodeAt(pathOf(own)); node != d.node {
		return unix.EBADF
	}
	flags, err := unix.FcntlInt(uintptr(own), unix.F_GETFL, 0)
	if err == nil {
		_, err = unix.FcntlInt(uintptr(own), unix.F_SETFL, flags|unix.O_DIRECT)
	}
	return err
}

func (d *directSetter) close() {
	for _, fd := range d.copies {
		_ = unix.Close(fd) // nothing was written through it
	}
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
