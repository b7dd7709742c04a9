package stdio

import (
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// peeker reads a pipe without consuming its data, by copying with tee(2) into a private pipe. A lock excludes other
// callers, so that no two commands get the same data.
type peeker struct {
	from    int // the pipe, reopened so that its flags affect no other process
	copy    [2]int
	locked  bool
	discard []byte // buffer for skip
}

// newPeeker reopens f. It returns nil if f is not a pipe or belongs to another user.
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

// OwnProc returns the candidates for this process's /proc directory. In the process space, a caller's /proc/self shows
// its remote command; see docs/processes.md.
func OwnProc() []string { return []string{"/proc/.local/self", "/proc/self"} }

// lock tries to exclude other callers from the pipe, and reports whether it succeeded.
func (p *peeker) lock() bool {
	p.locked = unix.Flock(p.from, unix.LOCK_EX|unix.LOCK_NB) == nil
	return p.locked
}

func (p *peeker) unlock() {
	_ = unix.Flock(p.from, unix.LOCK_UN)
	p.locked = false
}

// peek copies the first bytes of the pipe. It returns unix.EAGAIN if the pipe is empty.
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

// skip discards the first n bytes of the pipe.
func (p *peeker) skip(n int, read func(fd int, b []byte) (int, error)) {
	if p.discard == nil {
		p.discard = make([]byte, exactWindow)
	}
	for n > 0 {
		got, err := read(p.from, p.discard[:min(n, len(p.discard))])
		if err != nil || got == 0 { // another process took the data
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
