package image

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// Keeper keeps files of a process alive that have to do with others on the node that it leaves: see steer.Departure.
type Keeper interface {
	// Take describes a descriptor of this process; alone says that no other process has this end of it, and
	// packets that it is a pipe with O_DIRECT.
	Take(fd int, alone, packets bool) ([]byte, error)
	// TakeNamed describes one of a socket of unix(7) that others find by its name; onCFS says that the file
	// of that name is.
	TakeNamed(fd int, onCFS bool) ([]byte, error)
	// TakeMember is like TakeNamed for a member of a job's web.
	TakeMember(fd int, web *socket.Web, onCFS bool) ([]byte, error)
	// TakeFile describes a descriptor that the process has of a regular file;
	// stream says that others have its offset.
	TakeFile(fd int, stream bool) ([]byte, error)
	// PID is that of the process that holds such files.
	PID() int
}

// kindSteered is that of a file whose Data a Keeper has told. kindLooped is that of a fifo that is open to read and
// write, by its only reader: the Keeper relays the reading end, and what the process writes goes straight into that.
const kindSteered, kindLooped = "steered", "looped"

// leave describes a file by the Keeper; without one, why is the error.
func (s *Snapshot) leave(f *openFile, alone bool, why error) (err error) {
	if s.keeper == nil {
		return why
	}
	if f.Kind, f.Stream = kindSteered, 0; isPipe(f) && f.mode() == unix.O_RDWR {
		f.Kind = kindLooped
	}
	f.Data, err = s.keeper.Take(f.own, alone, isPipe(f) && s.packets(f))
	return err
}

// sharer is a process beside the Keeper that has the same end of a pipe, or the same socket; or 0. Of both ends
// the reading one counts.
func (s *Snapshot) sharer(f *openFile) int {
	for _, h := range s.others.holders(f.link, f.inode) {
		if !s.isKeeper(h) && (f.link[0] == 's' || h.may(f.mode()&unix.O_WRONLY)) {
			return h.pid
		}
	}
	return 0
}

// isKeeper reports whether a holder is the Keeper or, like a sys.Rescuer, shares its descriptor table.
func (s *Snapshot) isKeeper(h holder) bool {
	if s.keeper == nil {
		return false
	}
	order, err := sys.Compare(h.pid, s.keeper.PID(), sys.KcmpFiles, 0, 0)
	_, open := h.flags() // a deputy that has exited meanwhile shares nothing
	return err == nil && order == 0 || !open
}

// reopenSteered makes these files while the process can still stay where it is.
func (r *Restorer) reopenSteered() error {
	if err := r.checkPidfds(); err != nil {
		return err
	}
	for _, f := range r.Files {
		if !isKept(f) || r.Provisional {
			continue
		}
		if r.move == nil {
			return errors.New("the image belongs to a migration and cannot be restored as a checkpoint")
		}
		fd, err := r.keep(r.move.Reopen(f.Data))
		if err == nil && f.Kind != kindServed && !r.isOriginal(fd) {
			err = unix.Fchown(fd, int(r.Credentials.Users[3]), int(r.Credentials.Groups[3]))
		}
		if err != nil {
			return fmt.Errorf("descriptor %d: %w", f.first(), err)
		}
		r.steered[f] = fd
	}
	return nil
}

// Returner is a Move that can give a process back a file that it has left on this node.
type Returner interface {
	// IsOriginal reports whether a result of Reopen is such a file, which keeps its owner.
	IsOriginal(fd int) bool
}

func (r *Restorer) isOriginal(fd int) bool {
	returner, is := r.move.(Returner)
	return is && returner.IsOriginal(fd)
}

func steeredOf(r *Restorer, f *File) (int, error) {
	return r.steered[f], unix.SetNonblock(r.steered[f], false)
}

func loopedOf(r *Restorer, f *File) (int, error) {
	return r.keep(sys.OpenAgain(r.steered[f], unix.O_RDWR))
}

func servedOf(r *Restorer, f *File) (int, error) { return r.steered[f], nil }

func isKept(f *File) bool {
	return f.Kind == kindSteered || f.Kind == kindLooped || f.Kind == kindServed
}
