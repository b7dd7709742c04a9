package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// kindFifo is a FIFO on CFS that only the members of a job have open. Values are its inode number, its capacity, and 1
// if its writers have gone. The first of its files in the job has its content as Data. An unlinked FIFO, on any
// file system, also has File.Special, and is copied.
const kindFifo = "fifo"

const (
	// holdTimeout is how long iod may take to grant a hold on a FIFO.
	holdTimeout = 5 * time.Second
	// claimTimeout is how long the source may take to close a FIFO after the commit, even if its rexecd restarts.
	claimTimeout = time.Minute
)

func (s *Snapshot) describeFifo(f *openFile) error {
	switch {
	case !s.findsSpecial(f):
		return errors.New("the FIFO exists only on this node")
	case f.Flags&(unix.O_DIRECT|unix.O_PATH) != 0:
		return errors.New("the FIFO is open with O_DIRECT or O_PATH")
	case f.stat.Nlink == 0:
		if pid := s.others.userOf(f); pid != 0 { // iod also has one for a moment after an open
			return fmt.Errorf("%w; %w", sharedWith(pid), socket.ErrBusy)
		}
		f.Special = specialOf(f)
	case f.mode() != unix.O_WRONLY:
		if err := s.holdFifo(f); err != nil {
			return err
		}
	}
	size, err := unix.FcntlInt(uintptr(f.own), unix.F_GETPIPE_SZ, 0)
	hungUp := uint64(sys.Events(f.own, 0)&unix.POLLHUP) / unix.POLLHUP
	f.Kind, f.Path, f.Values = kindFifo, []byte(f.link), []uint64{f.stat.Ino, uint64(size), hungUp}
	if key := [2]uint64{f.stat.Dev, f.stat.Ino}; err == nil && !s.set.fifos[key] {
		var pieces [][]byte
		pieces, err = sys.PeekPipe(f.own)
		f.Data, s.set.fifos[key] = slices.Concat(pieces...), true
	}
	return err
}

// holdFifo ensures that no other process writes to a FIFO until the snapshot is closed.
func (s *Snapshot) holdFifo(f *openFile) error {
	ctx, cancel := context.WithTimeout(context.Background(), holdTimeout)
	defer cancel()
	hold, err := special.HoldFifo(ctx, special.FifoID{Device: f.stat.Dev, Inode: f.stat.Ino})
	if errno.Is(err, errno.NotFound) {
		return errors.New("iod runs an earlier release, which cannot move a FIFO safely")
	} else if err != nil {
		return fmt.Errorf("%w; %w", err, socket.ErrBusy)
	}
	s.fifoHolds = append(s.fifoHolds, hold)
	// A writer may have opened it since s.others was listed.
	now := others{files: map[string][]holder{},
		but: func(pid int) bool { return s.others.but(pid) || pid == os.Getpid() }}
	now.readLinks()
	if pid := now.userOf(f); pid != 0 {
		return fmt.Errorf("%w; %w", sharedWith(pid), socket.ErrBusy)
	}
	return nil
}

// FifoHolds returns the connections that hold the FIFOs of the process. They stay open until Close.
func (s *Snapshot) FifoHolds() []special.FifoHold { return s.fifoHolds }

// findFifo opens a FIFO as O_PATH.
func (r *Restorer) findFifo(f *File) (int, error) {
	if f.Special != nil {
		return r.copySpecial(f.Special, 0, "")
	}
	path, err := r.look(f.Path)
	var st unix.Stat_t
	if err != nil {
		return -1, err
	} else if unix.Fstat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO || st.Ino != f.Values[0] {
		return -1, fmt.Errorf("%s is a different file here", f.Path)
	}
	return path, nil
}

// reopenFifo opens this kernel's pipe for the FIFO, without telling iod: the source still reads it.
func reopenFifo(r *Restorer, f *File) (int, error) {
	path, err := r.findFifo(f)
	if err != nil {
		return -1, err
	}
	file := special.File(ownLink(path))
	// A reader that has never had a writer must not see one come and go.
	if len(f.Data) > 0 || f.mode() == unix.O_WRONLY || f.Values[2] != 0 {
		both, err := r.keep(file.Open(unix.O_RDWR))
		if err == nil {
			_, err = unix.FcntlInt(uintptr(both), unix.F_SETPIPE_SZ, int(f.Values[1]))
		}
		if err == nil && len(f.Data) > 0 {
			err = writeAll(both, f.Data)
		}
		if err != nil {
			return -1, err
		}
	}
	fd, err := r.keep(file.Open(f.mode()))
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFL, int(f.Flags))
	}
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, int(f.Values[1]))
	}
	return fd, err
}

// writeAll writes to a non-blocking descriptor that must have room.
func writeAll(fd int, data []byte) error {
	for len(data) > 0 {
		n, err := unix.Write(fd, data)
		if err != nil {
			return err
		}
		data = data[n:]
	}
	return nil
}

// FifoReader is a descriptor with which a process reads a FIFO on CFS.
type FifoReader struct {
	FD    int
	Inode uint64
}

// FifoReaders returns the descriptors that need ClaimFifos after a migration.
func (p *Process) FifoReaders() (readers []FifoReader) {
	for _, f := range p.Files {
		if f.Kind == kindFifo && f.Special == nil && f.mode() != unix.O_WRONLY {
			readers = append(readers, FifoReader{f.first(), f.Values[0]})
		}
	}
	return readers
}

// ClaimFifos makes this node the one that reads the FIFOs of a process, which now runs here; see package fifo.
func ClaimFifos(ctx context.Context, pid int, readers []FifoReader) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	for _, r := range readers {
		var err error
		for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
			if err = claimFifo(holder{proc.Task(pid), r.FD}, r.Inode); !errors.Is(err, unix.EBUSY) {
				break
			}
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

func claimFifo(h holder, inode uint64) error {
	path, err := unix.Open(h.path(), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil //nolint:nilerr // the process has closed it
	}
	defer func() { _ = unix.Close(path) }()
	var st unix.Stat_t
	if unix.Fstat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO || st.Ino != inode {
		return nil // likewise
	}
	fd, err := sys.OpenAgain(path, unix.O_RDONLY|unix.O_NONBLOCK)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
