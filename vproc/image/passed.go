package image

import (
	"cmp"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// Files that are on their way through a socket of the process (SCM_RIGHTS of unix(7)) are described like the others.
// Those that it has not open get descriptors for the time of Restore, from which they are sent again.

const (
	// kindCarrier is that of a socket that has Parcels.
	kindCarrier = "carrier"
	// maxPassed is how many descriptors may be on their way.
	maxPassed = 1024
)

// carries reports whether descriptors wait in a socket.
func (f *openFile) carries() bool { return number(f.info, "scm_fds", 10) != 0 }

// findPassed adds such files to those of the process.
func (s *Snapshot) findPassed() error {
	for i := 0; i < len(s.open); i++ { // they may be sockets, too
		f := s.open[i]
		if !f.carries() || f.Kind == kindCommon || s.sharer(f) != 0 {
			continue
		}
		if err := s.peek(f); err != nil {
			return fmt.Errorf("%s: %w", f, err)
		}
	}
	return nil
}

func (s *Snapshot) peek(f *openFile) error {
	if uint64(len(s.held))+number(f.info, "scm_fds", 10) > maxPassed {
		return fmt.Errorf("more than %d descriptors are queued in sockets; %w", maxPassed, socket.ErrBusy)
	}
	own, err := s.copyOf(f)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(own) }()
	if usock.Listens(own) { // they are for connections that wait
		return nil
	}
	messages, err := s.peekQueue(own)
	for _, m := range messages {
		s.held = append(s.held, m.Files...)
	}
	for i, m := range messages {
		parcel := &Parcel{Piece: uint32(i)}
		for _, fd := range m.Files {
			passed, err := s.passed(fd)
			if err != nil {
				return err
			}
			parcel.Descriptors = append(parcel.Descriptors, int32(passed.first()))
		}
		if f.Pieces = append(f.Pieces, m.Data); len(m.Files) > 0 {
			f.Parcels = append(f.Parcels, parcel)
		}
	}
	return err
}

// passed finds or adds the file of a descriptor of this process.
func (s *Snapshot) passed(fd int) (*openFile, error) {
	t, err := tableOf(os.Getpid())
	defer t.close()
	f, failed := t.lookAt(fd)
	if err = cmp.Or(err, failed); err != nil {
		return nil, err
	}
	used := map[int32]bool{}
	for _, o := range s.open {
		if o.link == f.link && o.same(f.holder) {
			return o, nil
		}
		for fd := range o.Descriptors {
			used[fd] = true
		}
	}
	free := int32(3) // else it might be taken for a standard stream
	for used[free] {
		free++
	}
	f.Passed, f.Descriptors, s.open = true, map[int32]bool{free: true}, append(s.open, f)
	return f, nil
}

// Close closes the copies of files that are on their way. It may be called on nil.
func (s *Snapshot) Close() {
	if s != nil {
		usock.CloseAll(s.held)
		for _, hold := range s.fifoHolds {
			_ = hold.Close()
		}
		s.held, s.fifoHolds = nil, nil
		s.leases.release()
	}
}

// sendAll gives a socket what it had received, through its peer.
func (r *Restorer) sendAll(peer int, f *File) error {
	messages := make([]usock.Message, len(f.Pieces))
	for i, piece := range f.Pieces {
		messages[i].Data = piece
	}
	for _, p := range f.Parcels {
		if int(p.Piece) >= len(messages) {
			return ErrDamaged
		}
		for _, fd := range p.Descriptors {
			own, err := r.keep(r.p.File(int(fd)))
			if err != nil {
				return err
			}
			messages[p.Piece].Files = append(messages[p.Piece].Files, own)
		}
	}
	return usock.Fill(peer, messages)
}
