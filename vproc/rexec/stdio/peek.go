package stdio

import (
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// peeker looks at what a pipe holds without taking it: tee(2) copies it into a pipe of its
// own. Other callers that read the same pipe wait meanwhile, so that no two commands get the
// same.
type peeker struct {
	from    int // the pipe, opened anew: who shares the old description is not disturbed
	copy    [2]int
	locked  bool
	discard []byte // what is skipped
}

// newPeeker opens the pipe f anew; nil: it is none, or belongs to another user.
func newPeeker(f *os.File) *peeker {
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return nil
	}
	p := &peeker{from: -1}
	number := -1
	_ = sys.Control(f, func(fd int) error { number = fd; return nil })
	for _, dir := range OwnProc() {
		if p.from, err = unix.Open(dir+"/fd/"+strconv.Itoa(number),
			unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err == nil {
			break
		}
	}
	if err != nil {
		return nil
	}
	if unix.Pipe2(p.copy[:], unix.O_CLOEXEC|unix.O_NONBLOCK) != nil {
		_ = unix.Close(p.from)
		return nil
	}
	return p
}

// ownProc is where this process finds itself in /proc: in the process space /proc/self is
// what its command is on the other node, see docs/processes.md.
func OwnProc() []string { return []string{"/proc/.local/self", "/proc/self"} }

// lock reports whether no other caller looks at the pipe now; unlock ends that.
func (p *peeker) lock() bool {
	p.locked = unix.Flock(p.from, unix.LOCK_EX|unix.LOCK_NB) == nil
	return p.locked
}

func (p *peeker) unlock() {
	_ = unix.Flock(p.from, unix.LOCK_UN)
	p.locked = false
}

// look copies the first bytes of the pipe; with unix.EAGAIN it is empty.
func (p *peeker) peek(b []byte) (int, error) {
	n, err := unix.Tee(p.from, p.copy[1], len(b), unix.SPLICE_F_NONBLOCK)
	switch {
	case err != nil:
		return 0, err
	case n == 0:
		return 0, io.EOF
	}
	return unix.Read(p.copy[0], b[:n])
}

// skip takes the first n bytes from the pipe.
func (p *peeker) skip(n int) {
	if p.discard == nil {
		p.discard = make([]byte, exactWindow)
	}
	for n > 0 {
		got, err := sys.Read(p.from, p.discard[:min(n, len(p.discard))])
		if err != nil || got == 0 { // somebody else took it
			return
		}
		n -= got
	}
}

func (p *peeker) close() {
	_ = unix.Close(p.from)
	_ = unix.Close(p.copy[0])
	_ = unix.Close(p.copy[1])
}
