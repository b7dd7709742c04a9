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

// kindFifo is a FIFO on CFS that on this node only the members of a job have open. Values are its inode number, its
// capacity, 1 if its writers have gone, and where its readers are. The first of its files in the job has its content
// as Data. An unlinked FIFO, on any file system, also has File.Special, and is copied.
const kindFifo = "fifo"

// Where the readers of a FIFO are.
const (
	readersInJob = iota
	readersNowhere
	readersElsewhere
)

func (f *File) fifoReaders() uint64 {
	if len(f.Values) < 4 {
		return readersInJob
	}
	return f.Values[3]
}

const (
	// holdTimeout is how long iod may take to grant a hold on a FIFO.
	holdTimeout = 5 * time.Second
	// claimTimeout is how long the source may take to close a FIFO after the commit, even if its rexecd restarts.
	claimTimeout = time.Minute
)

func (s *Snapshot) describeFifo(f *openFile) (err error) {
	readers := uint64(readersInJob)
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
	default:
		if readers, err = s.holdFifo(f); err != nil {
			return err
		}
	}
	size, err := unix.FcntlInt(uintptr(f.own), unix.F_GETPIPE_SZ, 0)
	hungUp := uint64(sys.Events(f.own, 0)&unix.POLLHUP) / unix.POLLHUP
	f.Kind, f.Path, f.Values = kindFifo, []byte(f.link), []uint64{f.stat.Ino, uint64(size), hungUp, readers}
	if key := [2]uint64{f.stat.Dev, f.stat.Ino}; err == nil && !s.set.fifos[key] && readers != readersElsewhere {
		var pieces [][]byte
		pieces, err = sys.PeekPipe(f.own)
		f.Data, s.set.fifos[key] = slices.Concat(pieces...), true
	}
	return err
}

// holdFifo ensures that no other process opens a FIFO until the snapshot is closed. It returns where its readers are.
func (s *Snapshot) holdFifo(f *openFile) (readers uint64, _ error) {
	ctx, cancel := context.WithTimeout(context.Background(), holdTimeout)
	defer cancel()
	hold, held, err := special.HoldFifo(ctx, special.FifoID{Device: f.stat.Dev, Inode: f.stat.Ino})
	if errno.Is(err, errno.NotFound) {
		return 0, errors.New("iod runs an earlier release, which cannot move a FIFO safely")
	} else if err != nil {
		return 0, fmt.Errorf("%w; %w", err, socket.ErrBusy)
	}
	s.fifoHolds = append(s.fifoHolds, hold)
	if held.Linked {
		return readersElsewhere, nil
	}
	// Another process may have opened it since s.others was listed.
	now := others{files: map[string][]holder{},
		but: func(pid int) bool { return s.others.but(pid) || pid == os.Getpid() }}
	now.readLinks()
	if pid := now.userOf(f); pid != 0 {
		return 0, fmt.Errorf("%w; %w", sharedWith(pid), socket.ErrBusy)
	} else if sys.Events(f.own, 0)&unix.POLLERR != 0 {
		return readersNowhere, nil
	}
	return readersInJob, nil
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
	if f.fifoReaders() == readersElsewhere {
		if fd, err := r.joinWriters(path, f); !errors.Is(err, unix.ENXIO) { // otherwise they have just closed it
			return fd, err
		}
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

// joinWriters opens a FIFO as any writer does. The source still has it open, so its readers see no end of file.
func (r *Restorer) joinWriters(path int, f *File) (int, error) {
	fd, err := r.keep(sys.OpenAgain(path, unix.O_WRONLY|unix.O_NONBLOCK))
	if err != nil {
		return -1, err
	}
	if size, _ := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); size < int(f.Values[1]) { // it may have data
		if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, int(f.Values[1])); err != nil {
			return -1, err
		}
	}
	_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFL, int(f.Flags))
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

// FifoEnd is a descriptor of a FIFO on CFS that iod does not know about yet.
type FifoEnd struct {
	FD    int
	Inode uint64
	Mode  int // O_RDONLY or O_WRONLY
}

// UnclaimedFifos returns the descriptors that need ClaimFifos after a migration.
func (p *Process) UnclaimedFifos() (ends []FifoEnd) {
	for _, f := range p.Files {
		switch {
		case f.Kind != kindFifo || f.Special != nil:
		case f.mode() != unix.O_WRONLY:
			ends = append(ends, FifoEnd{f.first(), f.Values[0], unix.O_RDONLY})
		case f.fifoReaders() != readersInJob: // a reader may have come before the descriptor was here
			ends = append(ends, FifoEnd{f.first(), f.Values[0], unix.O_WRONLY})
		}
	}
	return ends
}

// ClaimFifos connects the FIFOs of a process, which now runs here, to their other ends; see package fifo.
func ClaimFifos(ctx context.Context, pid int, ends []FifoEnd) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	for _, end := range ends {
		var err error
		for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
			if err = claimFifo(proc.Task(pid), end); !errors.Is(err, unix.EBUSY) {
				break
			}
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

func claimFifo(task int, end FifoEnd) error {
	path, err := unix.Open(holder{task, end.FD}.path(), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil //nolint:nilerr // the process has closed it
	}
	defer func() { _ = unix.Close(path) }()
	var st unix.Stat_t
	if unix.Fstat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO || st.Ino != end.Inode {
		return nil // likewise
	}
	fd, err := sys.OpenAgain(path, end.Mode|unix.O_NONBLOCK)
	if errors.Is(err, unix.ENXIO) { // it has no reader
		return nil
	} else if err != nil {
		return err
	}
	return unix.Close(fd)
}
