package relay

import (
	"cmp"
	"errors"
	"io"
	"math"
	"os"
	"sync"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/internal/sys"
	"ssi/ipc/relay/relaypb"
)

// attachment is a further descriptor of a resumable link. The descriptor store has a duplicate, and a note that says
// what it is for.
type attachment struct {
	*relaypb.Attachment
	fd     int
	box    *keeper.Box
	refund func() // set with box
}

// attachmentSize is the number of stored files, which tells an attachment from a journal.
const attachmentSize = 2

// maxAttachments limits the stored attachments of each role, so that the shelf always has room for journals.
const maxAttachments = 16384

// attachmentShares counts stored attachments by role, and by the user who dialed their link.
type attachmentShares struct {
	mu    sync.Mutex // a leaf
	roles [relaypb.Attachment_SENDER + 1]rate.Shares
}

// charge counts an attachment until refund is called. It returns nil beyond the user's share of limit.
func (s *attachmentShares) charge(role relaypb.Attachment_Role, uid uint32, limit int) (refund func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.roles[role].Allows(uid, limit) {
		return nil
	}
	s.roles[role].Add(uid)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.roles[role].Remove(uid)
	}
}

// attach stores a duplicate of fd. It returns nil if the link is not resumable.
func (l *Link) attach(fd int, note *relaypb.Attachment) (a *attachment, err error) {
	if l.resumable {
		note.Link = l.number
		a = &attachment{Attachment: note, fd: fd}
		err = l.storeNew(a, maxAttachments)
	}
	return a, err
}

// storeNew stores an attachment if it is within the user's share of limit.
func (l *Link) storeNew(a *attachment, limit int) error {
	if a.refund = l.relay.attachments.charge(a.Role, l.call.Who.EUID, limit); a.refund == nil {
		return unix.ENOBUFS
	}
	err := a.store(l.relay.shelf)
	if err != nil {
		a.refund()
	}
	return err
}

// store stores an attachment, or replaces its note.
func (a *attachment) store(shelf *keeper.Shelf) error {
	text, _ := proto.Marshal(a.Attachment) // it has no text
	note, err := sys.MemoryFile("ssi-relay-note", 0, text)
	own, failed := unix.FcntlInt(uintptr(a.fd), unix.F_DUPFD_CLOEXEC, 0)
	set := []*os.File{note, os.NewFile(uintptr(own), "attachment")}
	defer keeper.CloseAll(set)
	if err = cmp.Or(err, failed); err != nil {
		return err
	} else if a.box != nil {
		return a.box.Replace(set...)
	}
	a.box, err = shelf.Put(set...)
	return err
}

// drop closes the stored duplicate. It does nothing on a nil attachment.
func (a *attachment) drop() {
	if a != nil && a.box != nil {
		a.box.Drop()
		a.refund()
		a.box = nil
	}
}

// closeAll closes attachments and their descriptors, and empties the list.
func closeAll(list *[]*attachment) {
	for _, a := range *list {
		a.drop()
		_ = unix.Close(a.fd)
	}
	*list = nil
}

// reattach gives a stored attachment to its restored link, unless it is out of date. It closes set.
func (r *Relay) reattach(set []*os.File) error {
	defer keeper.CloseAll(set)
	a := &attachment{Attachment: new(relaypb.Attachment)}
	text, err := io.ReadAll(io.NewSectionReader(set[0], 0, smallSize))
	if err = errors.Join(err, proto.Unmarshal(text, a.Attachment)); err != nil {
		return err
	}
	l := r.links[a.Link]
	if l == nil || !l.needs(a) {
		return nil
	}
	if a.fd, err = unix.FcntlInt(set[1].Fd(), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return err
	}
	switch a.Role {
	case relaypb.Attachment_PEEKED:
		l.peeked = append(l.peeked, a)
	case relaypb.Attachment_OFFERED:
		r.offers[a.Number] = offer{a.fd, l, a}
	case relaypb.Attachment_FETCHING, relaypb.Attachment_FETCHED:
		a.Role, l.fetched = relaypb.Attachment_FETCHED, append(l.fetched, a)
	case relaypb.Attachment_SENDER:
		l.side.(*senders).restore(a)
	}
	return l.storeNew(a, math.MaxInt32) // the previous daemon has admitted it
}

// needs reports whether a stored attachment agrees with the journals.
func (l *Link) needs(a *attachment) bool {
	logged, _ := l.journal.Logged()
	switch a.Role {
	case relaypb.Attachment_PEEKED:
		return a.Offset == logged
	case relaypb.Attachment_OFFERED:
		return a.Offset < logged && l.relay.links[a.Number] == nil
	case relaypb.Attachment_FETCHING:
		return a.Offset == l.delivered.Load() && l.relay.links[l.relay.acceptedNumber(a.Number)] != nil
	case relaypb.Attachment_FETCHED:
		return a.Offset == l.delivered.Load()
	case relaypb.Attachment_SENDER:
		_, is := l.side.(*senders)
		return is
	}
	return false
}
