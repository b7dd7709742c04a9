package relay

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/internal/wire"
	"ssi/ipc/relay/relaypb"
)

// Descriptors in flight. A pipe or a connected socket stays, and is offered: the other node dials it, and gives the
// receiver a new one. A file that both nodes have is opened again.

const (
	kindPassed = "passed"
	gfs2Magic  = 0x01161970
)

// offer is a descriptor that waits to be dialed.
type offer struct {
	fd     int
	link   *Link // that has told of it
	stored *attachment
}

func (o offer) close() {
	o.stored.drop()
	_ = unix.Close(o.fd)
}

// describe takes descriptors, whatever the error is.
func (l *Link) describe(fds []int) (files []*relaypb.File, err error) {
	defer usock.CloseAll(fds)
	for i, fd := range fds {
		if fd < 0 {
			l.logUnusable(errCrashed)
			files = append(files, describeUnusable())
			continue
		}
		f, err := l.passedState(i, fd)
		st, failed := cachedStat(fd)
		if err = cmp.Or(err, failed); err != nil {
			return nil, err
		}
		f.Mode, f.Inode, f.Device = st.Mode, st.Ino, st.Dev
		name, _ := os.Readlink(PathOf(fd)) // then it is not found
		switch kind := st.Mode & unix.S_IFMT; {
		case kind == unix.S_IFSOCK && f.Flags&unix.O_PATH == 0:
			err = l.describeSocket(fd, f)
		case kind == unix.S_IFIFO && f.Flags&unix.O_PATH == 0:
			err = l.describePipe(fd, f)
		case kind == unix.S_IFREG, kind == unix.S_IFDIR, everywhere(&st):
			err = l.describeFile(fd, f, name)
		default:
			err = errors.New("the file is local to this machine")
		}
		if err != nil {
			l.logUnusable(fmt.Errorf("cannot pass the descriptor to another node: %s: %w", name, err))
			f = describeUnusable()
		}
		files = append(files, f)
	}
	return files, nil
}

// everywhere reports whether a file is a device that is the same on all machines: null, zero, full, random, urandom.
func everywhere(st *unix.Stat_t) bool {
	return st.Mode&unix.S_IFMT == unix.S_IFCHR && unix.Major(st.Rdev) == 1 &&
		slices.Contains([]uint32{3, 5, 7, 8, 9}, unix.Minor(st.Rdev))
}

func (l *Link) describeSocket(fd int, f *relaypb.File) error {
	kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE) // it is a socket
	peer, _ := unix.Getpeername(fd)
	if _, local := peer.(*unix.SockaddrUnix); !local || kind == unix.SOCK_DGRAM {
		return errors.New("not a connected Unix socket")
	}
	who, _ := PeerOf(fd)
	f.Type, f.Peer = int32(kind), identityToWire(who)
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return l.offer(own, f)
}

func (l *Link) describePipe(fd int, f *relaypb.File) error {
	mode := int(f.Flags) & unix.O_ACCMODE
	if mode == unix.O_RDWR {
		return errors.New("it is open for both reading and writing")
	}
	own, err := sys.OpenAgain(fd, mode|unix.O_NONBLOCK)
	if err != nil {
		return err
	}
	if mode == unix.O_RDONLY && sys.Events(fd, 0)&unix.POLLHUP != 0 { // a fifo tells only who has seen a writer
		writer, _ := sys.OpenAgain(fd, unix.O_WRONLY|unix.O_NONBLOCK)
		_ = unix.Close(writer)
	}
	return l.offer(own, f)
}

// offer takes the descriptor, whatever the error is.
func (l *Link) offer(fd int, f *relaypb.File) error {
	r, o := l.relay, offer{fd: fd, link: l}
	if f.Offer = rand.Uint64() | 1; l.resumable {
		note := &relaypb.Attachment{Role: relaypb.Attachment_OFFERED, Number: f.Offer}
		note.Offset, _ = l.journal.Logged()
		var err error
		if o.stored, err = l.attach(fd, note); err != nil {
			o.close()
			return err
		}
	}
	r.mu.Lock()
	full := len(r.offers) >= maxLinks
	if !full {
		r.offers[f.Offer] = o
	}
	if r.mu.Unlock(); full {
		o.close()
		return unix.ETOOMANYREFS
	}
	return nil
}

// takeOffer is the Dialer of offers.
func (r *Relay) takeOffer(_ context.Context, c Call) (End, error) {
	var number uint64
	wire.Decode(c.Address, &number) // else it is 0, which none has
	o, there := r.removeOffer(c.From, number)
	if !there {
		return End{}, unix.EBADF
	}
	o.stored.drop()
	return End{FD: o.fd, Shared: c.Type != 0}, nil
}

// removeOffer removes and returns an offer that was sent to node n.
func (r *Relay) removeOffer(n id.Node, number uint64) (o offer, there bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if o, there = r.offers[number]; !there || o.link.node() != n {
		return o, false
	}
	delete(r.offers, number)
	return o, true
}

// describeFile makes sure that a name is the file's for all users, and gives no more than the descriptor does.
func (l *Link) describeFile(fd int, f *relaypb.File, name string) (err error) {
	f.Path = []byte(name)
	if f.Boot, err = sys.BootID(); err != nil {
		return err
	}
	named, err := l.relay.look(name)
	if err != nil {
		return errors.New("the file has no path on other nodes")
	}
	defer func() { _ = unix.Close(named) }()
	var st unix.Stat_t
	var sent, found unix.Statfs_t
	if err := cmp.Or(unix.Fstat(named, &st), unix.Fstatfs(fd, &sent), unix.Fstatfs(named, &found)); err != nil {
		return err
	}
	if st.Ino != f.Inode || st.Dev != f.Device || sent.Flags&^found.Flags&(unix.ST_RDONLY|unix.ST_NOEXEC) != 0 {
		return errors.New("the file is on a mount that other nodes do not have")
	}
	if networked(named) {
		f.Boot = ""
	}
	return nil
}

// look opens a path of users as O_PATH. The kernel has told it without links: one that is there was put in its way.
func (r *Relay) look(name string) (fd int, err error) {
	err = r.inView(func() error {
		fd, err = unix.Openat2(unix.AT_FDCWD, name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_NO_SYMLINKS})
		return err
	})
	return fd, err
}

// networked reports whether a file is of a file system that nodes share.
func networked(fd int) bool {
	var st unix.Stat_t
	var fs unix.Statfs_t
	if unix.Fstat(fd, &st) != nil || unix.Fstatfs(fd, &fs) != nil {
		return false
	} else if fs.Type != unix.FUSE_SUPER_MAGIC {
		return slices.Contains([]int64{unix.NFS_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, gfs2Magic}, fs.Type)
	}
	mounts, _ := proc.File(os.Getpid(), "mountinfo") // then there are none
	return slices.ContainsFunc(proc.Mounts(string(mounts)), func(m proc.Mount) bool {
		return m.Kind == api.KindCFS && m.Dev == fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev))
	})
}

// reopen makes the descriptors that another node has described. The caller closes them.
func (l *Link) reopen(files []*relaypb.File) (fds []int, err error) {
	for _, f := range files {
		reopen := l.reopenFile
		if f.Offer != 0 && l.resumable {
			reopen = l.fetchResumable
		} else if f.Offer != 0 {
			reopen = l.fetch
		}
		fd, err := reopen(f)
		if err != nil {
			l.logUnusable(fmt.Errorf("cannot reopen the descriptor on this node: %w", err))
			fd, err = openUnusable()
		}
		if err != nil {
			usock.CloseAll(fds)
			return nil, refusal{fmt.Errorf("cannot reopen a passed descriptor on this node: %w", err)}
		}
		fds = append(fds, fd)
	}
	return fds, nil
}

func (l *Link) reopenFile(f *relaypb.File) (int, error) {
	if isUnusable(f) {
		return openUnusable()
	}
	named, err := l.relay.look(string(f.Path))
	if err != nil {
		return -1, fmt.Errorf("%s: %w", f.Path, err)
	}
	defer func() { _ = unix.Close(named) }()
	var st unix.Stat_t
	boot, _ := sys.BootID() // then it is another machine
	err = unix.Fstat(named, &st)
	same := st.Ino == f.Inode && (f.Boot == "" && networked(named) || f.Boot == boot && st.Dev == f.Device)
	if err != nil || st.Mode&unix.S_IFMT != f.Mode&unix.S_IFMT || !same && !everywhere(&st) {
		return -1, fmt.Errorf("%s is a different file on this node", f.Path)
	}
	const kept = unix.O_ACCMODE | unix.O_APPEND | unix.O_NONBLOCK | unix.O_SYNC | unix.O_DIRECT | unix.O_NOATIME |
		unix.O_PATH
	fd, err := sys.OpenAgain(named, int(f.Flags)&kept)
	if err != nil {
		return -1, fmt.Errorf("%s: %w", f.Path, err)
	}
	_, _ = unix.Seek(fd, f.Offset, io.SeekStart) // some have none
	return fd, nil
}

// fetch dials an offer, and returns the receiver's end of it.
func (l *Link) fetch(f *relaypb.File) (int, error) {
	ends, err := endsFor(f)
	if err != nil {
		return -1, err
	}
	passed, err := l.relay.Dial(l.ctx, l.node(), l.passedCall(f.Offer, int(f.Type)))
	if err != nil {
		usock.CloseAll(ends[:])
		return -1, err
	}
	if err = passed.Join(End{FD: ends[1]}); err != nil {
		_ = unix.Close(ends[0])
		return -1, err
	}
	return ends[0], nil
}

func (l *Link) passedCall(offer uint64, kind int) Call {
	return Call{Kind: kindPassed, Type: kind, Who: Nobody(), Address: wire.Append(nil, offer),
		Name: "passed by " + l.call.Name}
}

// endsFor returns the receiver's end and the link's end for an offer.
func endsFor(f *relaypb.File) (ends [2]int, err error) {
	if f.Type != 0 {
		ends, err = pairAs(identityFromWire(f.Peer), int(f.Type))
	} else if err = unix.Pipe2(ends[:], unix.O_CLOEXEC); f.Flags&unix.O_ACCMODE == unix.O_WRONLY {
		ends[0], ends[1] = ends[1], ends[0]
	}
	if err == nil {
		_ = unix.SetNonblock(ends[0], f.Flags&unix.O_NONBLOCK != 0) // it is open
	}
	return ends, err
}

// pairAs is socketpair(2) as who, whom both ends take for their peer.
func pairAs(who sys.Identity, kind int) (ends [2]int, err error) {
	made := make([]byte, 8)
	_, err = as(who, sys.Call{Nr: unix.SYS_SOCKETPAIR, Args: [6]uint64{unix.AF_UNIX, uint64(kind | unix.SOCK_CLOEXEC)},
		Mem: []sys.Memory{{Arg: 3, Data: made}}})
	return [2]int{int(binary.NativeEndian.Uint32(made)), int(binary.NativeEndian.Uint32(made[4:]))}, err
}
