package steer

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// A socket of unix(7) that others find by its name stays with the daemon of that node. The process gets a substitute
// of the same name that nobody finds but a forwarder. Between the two is a channel: a relay of messages whose near
// ends are the daemons' own. What it carries is in listener.go and datagrams.go. For a listener on CFS or in a job
// that lasts only a moment: see follow.go and rebind.go.

// lookTime is how often a forwarder looks whether its substitute is still open: the kernel does not tell.
const lookTime = 100 * time.Millisecond

// forwarder is the end of a channel on the node of the process. While it is halted its fields say all.
type forwarder struct {
	*Named
	*channelEnd
	handshake
	client   int    // the near end of the connection that is being passed on, or -1
	uid      uint32 // of its process; is charged for its connections
	inode    uint64 // of the substitute
	channel  int
	file     int // where the substitute is bound; -1: its name is abstract
	beside   int // a socket in its network namespace
	watch    int // an epoll that has it, and does not keep it open
	proxies  []proxy
	nameless int  // the substitute, until it is given a name after the commit; else -1
	followed bool // it is the real socket now, of which the forwarder is a client like others

	unread, answers queue // of a datagram socket; they replace the fields of Named

	alarm  int       // as in relay
	halted chan bool // as in relay
}

// descriptors returns forwarderFiles descriptors, of which any may be -1, and then those of the proxies.
func (f *forwarder) descriptors() []int {
	fds := slices.Concat([]int{f.channel, f.file, f.beside, f.watch, f.nameless, f.client}, f.unread[:], f.answers[:])
	for _, p := range f.proxies {
		fds = append(fds, p.fd)
	}
	return fds
}

const forwarderFiles = 10

func (f *forwarder) save() error {
	f.stored.Inode, f.stored.Followed, f.Senders = f.inode, f.followed, nil
	for _, p := range f.proxies {
		f.Senders = append(f.Senders, []byte(p.sender))
	}
	return f.store(f.descriptors()...)
}

func (f *forwarder) close() {
	f.drop()
	unmap(&f.mem)
	usock.CloseAll(append(f.descriptors(), f.alarm))
}

// TakeNamed is Take for a socket of unix(7) that listens, or is bound and takes datagrams from anybody.
func (d *Departure) TakeNamed(fd int, onCFS bool) ([]byte, error) {
	f := d.haltForwarder(fd)
	named, err := namedOf(fd)
	switch {
	case err != nil:
	case f == nil:
		return d.keepNamed(fd, proc.Task(d.pid), onCFS, &File{Named: named})
	case named.Type == unix.SOCK_DGRAM:
		err = f.describeDatagrams(fd, named)
	case sys.Events(fd, unix.POLLIN)&unix.POLLIN != 0:
		err = fmt.Errorf("connections are waiting to be accepted; %w", socket.ErrBusy)
	}
	if err != nil {
		return nil, err
	}
	return d.take(f.channel, true, false, &File{Named: named})
}

func namedOf(fd int) (*Named, error) {
	if err := untold(fd); err != nil {
		return nil, err
	}
	name, _ := usock.Names(fd)
	kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	diagnosis, failed := usock.Diagnose(fd)
	if diagnosis.Shutdown != 0 {
		return nil, errors.New("the socket is bound to a name and is shut down")
	}
	options, refusal := socket.Options(fd)
	return &Named{Name: []byte(name), Type: int32(kind), Backlog: int32(diagnosis.Backlog), Options: options},
		cmp.Or(err, failed, refusal)
}

// keepNamed describes the real socket, which is not touched unless the process leaves. pid has the socket.
func (d *Departure) keepNamed(fd, pid int, onCFS bool, f *File) ([]byte, error) {
	named := f.Named
	user, err := userOf(pid)
	if err != nil {
		return nil, err
	}
	follows := named.listens() || named.vacates()
	if follows && onCFS && (!d.Detach || !hasHiddenFile(fd, pid)) {
		named.Follows = listeningOf(fd)
	} else if follows && d.Detach {
		if named.Follows, err = rebindingOf(fd, pid, named); err != nil {
			return nil, err
		}
	}
	channel, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(channel[1]) }()
	kept, err := dup(fd)
	var description []byte
	if err = cmp.Or(err, roomForMessages(channel[0]), roomForMessages(channel[1])); err == nil {
		description, err = d.take(channel[1], true, false, f)
	}
	if err != nil {
		usock.CloseAll([]int{kept, channel[0]})
		return nil, err
	} else if named.listens() {
		return description, d.keepListener(named, kept, channel[0])
	}
	return description, d.keepSocket(named, kept, channel[0], user)
}

// reopenNamed takes the substitute of a channel, and returns that of the socket. member may be nil.
func (a *Arrival) reopenNamed(named *Named, member *socket.Unix, channel int) (fd int, err error) {
	f := &forwarder{Named: named, channel: channel, file: -1, beside: -1, watch: -1, alarm: -1, nameless: -1,
		client: -1, uid: a.uid, unread: queue{-1, -1}, answers: queue{-1, -1}}
	a.forwarders, fd = append(a.forwarders, f), -1
	f.channelEnd, err = a.s.newEnd(&StoredEnd{Relay: a.newest, Named: named, User: a.uid})
	if err = cmp.Or(err, f.mapHandshake(f.channelEnd)); err != nil {
		return -1, err
	}
	open := func() (err error) {
		if f.beside, err = unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		} else if member != nil {
			fd, err = a.openMember(member)
		} else {
			fd, err = unix.Socket(unix.AF_UNIX, int(named.Type)|unix.SOCK_CLOEXEC, 0)
		}
		return err
	}
	switch {
	case named.rebinds():
		err = cmp.Or(a.s.checkRebind(named), open())
	case member == nil && (usock.Abstract(string(named.Name)) || named.Type == unix.SOCK_DGRAM):
		err = sys.Apart(sys.Credentials{}, open)
	default:
		err = open()
	}
	if err == nil {
		err = cmp.Or(f.prepare(fd), f.save())
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, fmt.Errorf("socket %s: %w", named.Name, err)
	}
	return fd, nil
}

// prepare makes a new socket its substitute.
func (f *forwarder) prepare(fd int) (err error) {
	var errs [4]error
	if f.Follows != nil {
		f.nameless, errs[0] = dup(fd)
	} else {
		errs[0] = f.hide(fd)
	}
	f.inode, errs[1] = sys.Inode(fd)
	f.watch, errs[2] = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	f.alarm, errs[3] = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err = cmp.Or(errs[:]...); err == nil && !f.listens() {
		err = f.loadDatagrams()
	}
	return cmp.Or(err, socket.SetOptions(fd, f.Options),
		unix.EpollCtl(f.watch, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{}))
}

// hide gives the substitute its name, where nobody else finds it.
func (f *forwarder) hide(fd int) (err error) {
	if f.file, err = usock.Name(fd, string(f.Name)); err == nil {
		err = f.listen(fd)
	}
	return err
}

func (n *Named) listens() bool { return n.GetType() != unix.SOCK_DGRAM && !n.vacates() }

// listen makes the substitute of a listener listen.
func (f *forwarder) listen(fd int) error {
	if !f.listens() || usock.Listens(fd) {
		return nil
	}
	return unix.Listen(fd, int(f.Backlog))
}

// socket makes one beside the substitute, which can connect to that.
func (f *forwarder) socket() (int, error) {
	fd, err := usock.Beside(f.beside, unix.AF_UNIX, int(f.Type)|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, err
	}
	return fd, nil
}

// dial connects a result of socket to the substitute.
func (f *forwarder) dial(fd int) error {
	if f.file >= 0 {
		return unix.Connect(fd, &unix.SockaddrUnix{Name: fmt.Sprint("/proc/self/fd/", f.file)})
	}
	return usock.ConnectAbstract(fd, string(f.Name))
}

// What a forwarder is to do next.
type verdict int

const (
	goOn verdict = iota
	halt
	end
)

// await waits for its channel and for other files, and for some time at most.
func (f *forwarder) await(limit time.Duration, channel int16, others ...unix.PollFd) verdict {
	files := append([]unix.PollFd{{Fd: int32(f.alarm), Events: unix.POLLIN},
		{Fd: int32(f.channel), Events: channel | unix.POLLRDHUP}}, others...)
	n, _ := unix.Poll(files, int(limit.Milliseconds()))
	copy(others, files[2:])
	switch {
	case files[0].Revents != 0:
		_, _ = unix.Read(f.alarm, make([]byte, 8))
		return halt
	case files[1].Revents&unix.POLLRDHUP != 0:
		return end
	case n == 0:
		if info, err := proc.File(os.Getpid(), fmt.Sprint("fdinfo/", f.watch)); err == nil &&
			proc.Field(info, "tfd") == nil {
			return end
		}
	}
	return goOn
}

func (s *Steering) startForwarder(f *forwarder) {
	halted := make(chan bool, 1)
	s.mu.Lock()
	f.halted, s.forwarders[f.inode] = halted, f
	s.mu.Unlock()
	s.wg.Go(func() {
		v, room := goOn, make([]byte, maxMessage)
		for v == goOn {
			switch {
			case f.vacates():
				v = s.forwardLate(f, room)
			case f.Type == unix.SOCK_DGRAM:
				v = s.forwardDatagrams(f, room)
			default:
				v = s.forwardConnection(f, room)
			}
		}
		if v == end {
			f.flushAnswers(room)
			s.mu.Lock()
			delete(s.forwarders, f.inode)
			f.close()
			s.mu.Unlock()
		}
		halted <- v == halt
	})
}

// haltForwarder halts that of a substitute until End; nil: the socket has none.
func (d *Departure) haltForwarder(fd int) *forwarder {
	inode, _ := sys.Inode(fd) // else it is of none
	if i := slices.IndexFunc(d.forwarders, func(f *forwarder) bool { return f.inode == inode }); i >= 0 {
		return d.forwarders[i]
	}
	// The link of a channel cannot move to an earlier release, so its substitute then stays here like a real socket.
	var movesLinks bool
	if d.canLink != nil {
		movesLinks, _ = d.canLink() // take reports the error
	}
	d.s.mu.Lock()
	f := d.s.forwarders[inode]
	if f != nil && (f.followed || f.vacates() || f.Linked && !movesLinks) {
		f = nil
	} else if delete(d.s.forwarders, inode); f != nil {
		ring(f.alarm)
	}
	d.s.mu.Unlock()
	if f == nil || !<-f.halted {
		return nil
	}
	d.forwarders = append(d.forwarders, f)
	return f
}
