package relay

import (
	"cmp"
	"context"
	"io"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

// A descriptor that is passed over a resumable link is in the descriptor store at every step: from before its message
// is read (peekFiles), as an offer, and on the other node until the message is delivered (fetchResumable). An offer is
// not dialed. The receiving node stores a link with the offer's number, and its first request creates the other half.

const methodDecline = "ssi.ipc.Relay/Decline"

// peekFiles stores the descriptors of a socket's next message.
func (l *Link) peekFiles(fd int) error {
	control := make([]byte, journal.ControlSize)
	_, n, _, _, err := unix.Recvmsg(fd, []byte{0}, control, unix.MSG_PEEK|unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return err
	}
	logged, _ := l.journal.Logged()
	for i, file := range hear(control[:n]).files {
		note := &relaypb.Attachment{Role: relaypb.Attachment_PEEKED, Offset: logged, Number: uint64(i)}
		file, failed := storable(file, note)
		if failed == nil {
			var a *attachment
			a, failed = l.attach(file, note)
			l.peeked = append(l.peeked, a)
		}
		err = cmp.Or(err, failed)
	}
	if err != nil {
		l.warnUnstored(err)
	}
	return nil
}

// storable takes a program's descriptor, and returns it if it is a pipe or socket. For any other file it returns an
// O_PATH descriptor and sets note.Opened. Closing or polling the file could wait for a FUSE server, such as iod.
func storable(fd int, note *relaypb.Attachment) (_ int, err error) {
	_, notPipe := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0)
	_, notSocket := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	if notPipe == nil || notSocket == nil {
		return fd, nil
	}
	defer func() { _ = unix.Close(fd) }()
	if note.Opened, err = openState(fd); err != nil {
		return -1, err
	}
	return sys.OpenAgain(fd, unix.O_PATH)
}

// openState returns the flags and offset of a descriptor.
func openState(fd int) (*relaypb.File, error) {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	offset, _ := unix.Seek(fd, 0, io.SeekCurrent) // some have none
	return &relaypb.File{Flags: int32(flags), Offset: offset}, err
}

// passedState is openState for descriptor i of the current message, which after a crash is the result of storable.
func (l *Link) passedState(i, fd int) (*relaypb.File, error) {
	for _, a := range l.peeked {
		if a.Number == uint64(i) && a.Opened != nil {
			return &relaypb.File{Flags: a.Opened.Flags, Offset: a.Opened.Offset}, nil
		}
	}
	return openState(fd)
}

// unlogged returns the message that the previous daemon read but did not log, if there is one.
func (l *Link) unlogged() (m received, ok bool, _ error) {
	if !l.resumable {
		return m, false, nil
	}
	old, ok := l.journal.Received()
	if !ok {
		return m, false, nil
	} else if err := truncated(old); err != nil {
		return m, true, err
	}
	m.heard, m.data, m.from = hearStale(old.Control), old.Data, old.From
	for _, a := range l.peeked {
		if a.Number < uint64(len(m.files)) {
			m.files[a.Number], _ = unix.FcntlInt(uintptr(a.fd), unix.F_DUPFD_CLOEXEC, 0) // -1 becomes unusable
		}
	}
	return m, true, nil
}

// passedLink returns a resumable link for a descriptor that is passed over l. It takes e, and does not run yet.
func (l *Link) passedLink(number uint64, kind int, dialed bool, e End) (*Link, error) {
	passed := l.relay.newLink(l.node(), l.passedCall(number, kind))
	passed.number, passed.resumable, passed.dialed = number, true, dialed
	if l.relay.migrates { // the receiver's end is movable
		passed.far.Store(newRemote(l.node(), 1))
		if passed.inode, passed.shared = identify(e.FD), e.Shared; dialed {
			passed.number = l.relay.acceptedNumber(number)
		}
	}
	passed.Peer, _ = PeerOf(e.FD) // a pipe has none
	if err := l.relay.admit(passed); err != nil {
		e.close()
		return nil, err
	}
	if err := passed.take(e); err != nil {
		passed.Close()
		return nil, err
	}
	return passed, nil
}

// acceptedNumber returns the number of an offer's link on the receiving node.
func (r *Relay) acceptedNumber(offer uint64) uint64 {
	if r.migrates {
		return offer + 1
	}
	return offer
}

// linkOffer turns the offer with a number into a link, if node n has been sent one.
func (r *Relay) linkOffer(n id.Node, number uint64) {
	r.linking.Lock()
	defer r.linking.Unlock()
	o, there := r.removeOffer(n, number)
	if !there {
		return
	}
	kind, _ := unix.GetsockoptInt(o.fd, unix.SOL_SOCKET, unix.SO_TYPE) // 0 for a pipe
	passed, err := o.link.passedLink(number, kind, false, End{FD: o.fd, Shared: kind != 0})
	if o.stored.drop(); err == nil { // else the other node replaces the descriptor
		go passed.run() // see Relay.run
	}
}

// fetchResumable is fetch for a resumable link.
func (l *Link) fetchResumable(f *relaypb.File) (int, error) {
	if i := slices.IndexFunc(l.fetched, func(a *attachment) bool { return a.Number == f.Offer }); i >= 0 {
		// The offer would end with l.
		if passed, err := l.relay.hold(l.node(), l.relay.acceptedNumber(f.Offer), 0); err == nil {
			passed.users.Done()
			_, _ = passed.Sync(l.ctx) // it fails only if l has ended
		}
		return unix.FcntlInt(uintptr(l.fetched[i].fd), unix.F_DUPFD_CLOEXEC, 0)
	}
	fd, err := l.acceptOffer(f)
	if err != nil {
		_ = l.insist(l.ctx, func(ctx context.Context) error { // it fails only if l ends, and the offer with it
			return l.relay.host.Call(ctx, l.node(), methodDecline, wrapperspb.UInt64(f.Offer), &emptypb.Empty{})
		})
	}
	return fd, err
}

// decline closes an offer that the calling node cannot link.
func (r *Relay) decline(ctx context.Context, number *wrapperspb.UInt64Value) (*emptypb.Empty, error) {
	if o, there := r.removeOffer(ics.Caller(ctx).Node, number.GetValue()); there {
		o.close()
	}
	return &emptypb.Empty{}, nil
}

// acceptOffer links an offer, and returns the receiver's end of it.
func (l *Link) acceptOffer(f *relaypb.File) (int, error) {
	ends, err := endsFor(f)
	if err != nil {
		return -1, err
	}
	a, err := l.attach(ends[0], &relaypb.Attachment{Role: relaypb.Attachment_FETCHING, Number: f.Offer,
		Offset: l.delivered.Load()})
	if err != nil {
		usock.CloseAll(ends[:])
		return -1, err
	}
	passed, err := l.passedLink(f.Offer, int(f.Type), true, End{FD: ends[1]})
	if err == nil {
		a.Role = relaypb.Attachment_FETCHED
		err = cmp.Or(a.store(l.relay.shelf), passed.insist(l.ctx, passed.sync))
		go passed.run() // see Relay.run
	}
	if err != nil {
		closeAll(&[]*attachment{a})
		return -1, err
	}
	l.fetched = append(l.fetched, a)
	return unix.FcntlInt(uintptr(a.fd), unix.F_DUPFD_CLOEXEC, 0)
}
