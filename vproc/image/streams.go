package image

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"ssi/vproc/inject"

	"golang.org/x/sys/unix"
)

// Kinds that stay where they are. The process gets one of its new standard streams instead.
const (
	KindTerminal = "terminal"
	KindStream   = "stream"
)

var errForeignTerminal = errors.New("a terminal can be saved or migrated only as standard input, output or error")

// Streams are the standard streams of a process whose real ones are on another node: this process has their other
// ends. They stay, under whatever descriptors, and nothing else does.
type Streams struct {
	Pipes      [3]uint64 // the inodes of those that are pipes; else 0
	Terminal   uint32    // the device of those that are a terminal, as TIOCGDEV says; else 0
	Shared     bool      // other processes may have these pipes, too
	TerminalAt int       // one of these; -1: none is, and it is the controlling terminal
	Typed      *Pty      // the result of PeekTyped
}

// asStream is for a file that cannot go with the process, for a reason. It may stay if it is standard input, output or
// error.
func (f *openFile) asStream(why error) error {
	if !f.stay || f.fd > 2 || f.Descriptors[int32(f.fd)] || f.mode() != modeOf(f.fd) {
		return why
	}
	f.Kind, f.Stream = KindStream, uint32(f.fd+1)
	return nil
}

// modeOf is the access mode of a standard stream that is no terminal.
func modeOf(stream int) int {
	if stream == 0 {
		return unix.O_RDONLY
	}
	return unix.O_WRONLY
}

// takeStream describes a file if it is one of Streams.
func (s *Snapshot) takeStream(f *openFile) (bool, error) {
	if isTerminal(f) {
		device, err := unix.IoctlGetUint32(f.own, unix.TIOCGDEV)
		if err != nil || device != s.streams.Terminal {
			return false, cmp.Or(err, errForeignTerminal)
		}
		f.Kind, f.Values, f.Stream = KindTerminal, []uint64{uint64(device)}, uint32(s.streams.TerminalAt+1)
		s.Typed = s.streams.Typed
		return true, nil
	}
	stream := slices.Index(s.streams.Pipes[:], f.stat.Ino)
	if !strings.HasPrefix(f.link, "pipe:") || stream < 0 || f.mode() != modeOf(stream) {
		return false, nil
	}
	for _, h := range s.others.holders(f.link, f.inode) {
		if h.pid != os.Getpid() && !s.isKeeper(h) && !s.streams.Shared {
			return false, sharedWith(h.pid)
		}
	}
	f.Kind, f.Stream = KindStream, uint32(stream+1)
	return true, nil
}

func reopenStream(r *Restorer, f *File) (int, error) { return r.keep(r.p.File(int(f.Stream) - 1)) }

// A terminal is one of the standard streams, under whatever descriptor, or else the controlling one.
// Values is its device.

func isTerminal(f *openFile) bool {
	if f.stat.Mode&unix.S_IFMT != unix.S_IFCHR || f.stat.Rdev == unix.Mkdev(5, 2) { // the master of one
		return false
	}
	_, err := unix.IoctlGetTermios(f.own, unix.TCGETS)
	return err == nil
}

func describeTerminal(s *Snapshot, f *openFile) error {
	device, err := unix.IoctlGetUint32(f.own, unix.TIOCGDEV)
	if f.Values, f.Stream = []uint64{uint64(device)}, uint32(f.fd+1); err != nil || f.fd <= 2 {
		return err
	}
	for _, other := range s.Files {
		if other.Kind == KindTerminal && other.Stream != 0 && slices.Equal(other.Values, f.Values) {
			f.Stream = other.Stream
			return nil
		}
	}
	if f.Stream = 0; s.keeper == nil {
		return errForeignTerminal
	}
	return nil
}

// reopenTerminal makes an open file description of its own, which may be read and written.
func reopenTerminal(r *Restorer, f *File) (int, error) {
	if f.Stream == 0 {
		return reopenOfKernel(r, f)
	}
	fd, err := reopenStream(r, f)
	if err != nil {
		return -1, err
	}
	modes, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return -1, fmt.Errorf("descriptor %d must be a terminal, as it was when the process was saved", f.Stream-1)
	}
	if r.job != nil { // opening it as root could give the job more access than the caller has
		return fd, nil
	} else if err := r.restoreTyped(fd, *modes); err != nil {
		return -1, err
	}
	var st unix.Stat_t
	if unix.Fstat(fd, &st) == nil && st.Rdev == unix.Mkdev(5, 0) { // /dev/tty, which only the process can open
		f.Stream = 0
		return reopenOfKernel(r, f)
	}
	return r.openAgain(fd, int(f.Flags))
}

// finishTerminal has the process open one that is none of its standard streams.
func finishTerminal(r *Restorer, f *File, b *inject.Batch) error {
	if f.Stream != 0 {
		return nil
	}
	f.Path = []byte("/dev/tty")
	return finishOfKernel(r, f, b)
}
