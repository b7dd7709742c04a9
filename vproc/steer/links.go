package steer

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay"
	"ssi/vproc/socket"
)

// A pipe or Unix socket whose other end stays is relayed by a link of package relay. The first migration creates the
// link, and later ones hand over the end that has the substitute. The links of a Departure or Arrival are halted until
// its End.

// askForLinks starts to find out whether the target can have links.
func (d *Departure) askForLinks() {
	s, answered := d.s, make(chan struct{})
	var can bool
	var err error
	s.wg.Go(func() {
		defer close(answered)
		can, err = s.c.Links.Accepts(s.ctx, d.to)
	})
	d.canLink = func() (bool, error) {
		<-answered
		return can, err
	}
}

// takeLink completes the description of a pipe or Unix socket. It leaves f.Link nil if the file needs a tcpRelay. peer
// is the result of otherEnd.
func (d *Departure) takeLink(fd int, peer uint64, alone bool, f *File) error {
	links := d.s.c.Links
	if links == nil || alone && d.s.hasTCPRelay(peer) {
		return nil
	}
	l, unshared := links.Find(fd, peer)
	if can, err := d.canLink(); err != nil {
		return err
	} else if !can && l != nil && f.Served != nil { // see served.Conn.Close
		return errors.New("the file is on another node, and the target runs an earlier release")
	} else if !can {
		return nil
	}
	var err error
	if alone = alone && unshared; l != nil && alone && d.to != 0 {
		if f.Link, err = l.Export(fd); f.Link != nil && l.SharedSince(d.began) {
			l.Start()
			return fmt.Errorf("another process has just got its pipe; %w", socket.ErrBusy)
		} else if f.Link != nil {
			f.Substitute.PeerName = []byte(l.PeerName) // the kernel may have named the link's end since
		}
	}
	if f.Link == nil && err == nil {
		if d.Detach && f.Named.GetFollows() == nil {
			return errNeedsSource
		}
		l, err = d.lend(fd, alone, f)
	}
	if errors.Is(err, relay.ErrBusy) {
		return fmt.Errorf("%w; %w", err, socket.ErrBusy)
	} else if err != nil {
		return err
	}
	if d.links, d.newest = append(d.links, l), l.Number(); f.Named != nil {
		f.Named.Linked = true
	}
	if d.Detach && l.Movable() && id.Node(f.Link.Owner) == d.s.c.Node { // the real file is here
		return errNeedsSource
	}
	return nil
}

// lend makes a new link for a file.
func (d *Departure) lend(fd int, alone bool, f *File) (l *relay.Link, err error) {
	sub := f.Substitute
	for _, l := range d.links {
		if sub.Reads && l.Has(fd) { // two links would share the data
			return nil, errTwice
		}
	}
	loan := relay.Loan{Shared: !alone}
	if loan.FD, loan.Mark, err = sub.keep(fd); err != nil {
		return nil, err
	}
	f.SharedPipe = d.findSharedPipe(fd, sub)
	l, f.Link, err = d.s.c.Links.Lend(d.to, relay.CallFor(d.uid, sub.kind(), sub.Packets), loan)
	return l, err
}

// endLinks is End for the links. It can be repeated after a crash.
func (d *Departure) endLinks(left bool) {
	for _, l := range d.links {
		switch {
		case left && l.Movable():
			l.HandOver(d.to)
		case left || l.Movable():
			l.Start()
		default:
			l.Close()
		}
	}
	if !left && len(d.links) > 0 {
		d.s.c.Links.Forget(d.to)
	}
}

// linkedFile is a result of Arrival.Reopen that has no TCP socket.
type linkedFile struct {
	position int // among all results
	fd       int
	member   *socket.Unix // nil unless it is in a web
}

// reopenLink is Reopen for a file with a link.
func (a *Arrival) reopenLink(f *File) (int, error) {
	if a.s.c.Links == nil || f.Substitute == nil {
		return -1, errDamaged
	}
	fd, err := a.reclaim(f), error(nil)
	if fd < 0 {
		fd, err = a.reopenSubstitute(f, func(near, theirs int) error { return a.adoptLink(f, near, theirs) })
	}
	if err != nil {
		return -1, err
	}
	if shared := a.sharePipe(f.SharedPipe); shared >= 0 {
		_, fd = unix.Close(fd), shared
	}
	return a.addLinked(fd, f.Member)
}

// addLinked takes a result of Reopen, and returns a copy.
func (a *Arrival) addLinked(fd int, member *socket.Unix) (int, error) {
	a.linked = append(a.linked, linkedFile{len(a.sockets) + len(a.linked), fd, member})
	return dup(fd)
}

// adoptLink makes the link of a substitute. See relay.Migrations.Adopt for the descriptors.
func (a *Arrival) adoptLink(f *File, near, theirs int) error {
	sub := f.Substitute
	if sub.kind() == unix.SOCK_SEQPACKET {
		_ = roomForMessages(near) // the link enlarges the buffer as well, when it must
	}
	l, err := a.s.c.Links.Adopt(f.Link, relay.CallFor(a.uid, sub.kind(), sub.Packets), near, theirs)
	if err == nil {
		a.links, a.newest = append(a.links, l), l.Number()
	}
	return err
}

// reclaim returns the real file if it is on this node and nothing is in transit, or else -1.
func (a *Arrival) reclaim(f *File) int {
	if f.Served != nil || f.Named != nil {
		return -1
	}
	l, fd := a.s.c.Links.Reclaim(f.Link)
	if l == nil {
		return -1
	}
	if f.Substitute.copySettings(fd) != nil {
		_ = unix.Close(fd)
		l.Start()
		return -1
	}
	a.links = append(a.links, l)
	return fd
}

// IsOriginal reports whether a result of Reopen is the file that the process once left on this node.
func (a *Arrival) IsOriginal(fd int) bool {
	for _, l := range a.links {
		if !l.Movable() && l.Has(fd) {
			return true
		}
	}
	return false
}

// DelayLinks keeps the links that End starts from connecting until resumed is called, because their handshakes would
// compete with the end of the freeze.
func (a *Arrival) DelayLinks() (resumed func()) {
	ready := make(chan struct{})
	a.resumed = ready
	return func() { close(ready) }
}

// endLinks is End for the links. A fixed end is that of a file which the process gets back.
func (a *Arrival) endLinks(runs bool) {
	for _, l := range a.links {
		if l.Movable() == runs {
			l.StartAfter(a.resumed)
		} else {
			l.Close()
		}
	}
	for _, f := range a.linked {
		_ = unix.Close(f.fd)
	}
	for _, l := range a.shared {
		l.EndShare()
	}
}

// otherEnd returns the inode of the other end of a pipe or Unix socket, or 0.
func otherEnd(fd int, sub *Substitute) (uint64, error) {
	if sub.Type == 0 {
		return sys.Inode(fd)
	}
	diagnosis, _ := usock.Diagnose(fd) // else it is no substitute
	return diagnosis.Peer, nil
}

// recoveredLinks has the stored links that no migration has claimed, by number.
type recoveredLinks map[uint64]*relay.Link

// claim removes and returns links. It omits those that have already been closed.
func (found recoveredLinks) claim(numbers []uint64) (links []*relay.Link) {
	for _, n := range numbers {
		if l := found[n]; l != nil {
			links = append(links, l)
			delete(found, n)
		}
	}
	return links
}

func numbersOf(links []*relay.Link) (numbers []uint64) {
	for _, l := range links {
		numbers = append(numbers, l.Number())
	}
	return numbers
}
