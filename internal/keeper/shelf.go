package keeper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Shelf keeps many sets of files for the next start of a role, under one name of PID 1. Each set is a message in the
// queue of a socket, its Box; the boxes are messages in the queue of the socket that PID 1 has. So to put and to drop
// one is a system call, and PID 1 hears of neither. Its methods are safe for concurrent use.
type Shelf struct {
	ends [2]int // that is read, and that is written

	mu   sync.Mutex // a leaf
	free []*Box
}

// Box is one set of files on a Shelf.
type Box struct {
	shelf *Shelf
	ends  [2]int
}

// MaxSet is how many files a set has.
const MaxSet = 20

// maxData is the maximum size of the data in a message.
const maxData = 4 << 10

// message is the content of a Box. Only a Record has data.
type message struct {
	data  []byte
	files []*os.File
}

// NewShelf makes an empty one, which lasts as long as this process.
func NewShelf() (*Shelf, error) {
	ends, err := queue()
	if err != nil {
		return nil, fmt.Errorf("descriptor set store: %w", err)
	}
	return &Shelf{ends: ends}, nil
}

// Replace has PID 1 keep a shelf under a name. Before that take is given each set of the one that it has kept there,
// and puts what is to stay on the new one; the files are its own.
func (c *Client) Replace(name string, s *Shelf, take func([]*os.File)) error {
	if err := c.EachSet(name, take); err != nil {
		return err
	}
	return c.PutShelf(name, s)
}

// EachSet is the first half of Replace. PID 1 continues to keep the sets.
func (c *Client) EachSet(name string, take func([]*os.File)) error {
	return c.eachMessage(name, func(m message) { take(m.files) })
}

func (c *Client) eachMessage(name string, take func(message)) error {
	if old, err := c.Take(name); err == nil {
		for _, box := range peekFiles(old) {
			messages := peek(box)
			for ; len(messages) > 1; messages = messages[1:] { // the daemon died in Box.Replace
				CloseAll(messages[0].files)
			}
			if len(messages) > 0 {
				take(messages[0])
			}
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// PutShelf is the second half of Replace.
func (c *Client) PutShelf(name string, s *Shelf) error {
	_, err := c.ask(OpPut, name, unix.UnixRights(s.ends[0]))
	return err
}

func queue() (ends [2]int, err error) {
	const room = 64 << 20 // each message counts as some hundred bytes
	if ends, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0); err == nil {
		_ = unix.SetsockoptInt(ends[1], unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room) // else it takes fewer
	}
	return ends, err
}

// peekFiles returns the files of all results of peek.
func peekFiles(socket *os.File) (files []*os.File) {
	for _, m := range peek(socket) {
		files = append(files, m.files...)
	}
	return files
}

// peek returns the messages with data or files in the queue of a socket, where they stay. It closes the socket.
func peek(socket *os.File) (messages []message) {
	defer func() { _ = socket.Close() }()
	_ = sys.Control(socket, func(fd int) error {
		data, oob := make([]byte, 1+maxData), make([]byte, unix.CmsgSpace(4*MaxSet))
		for err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, 0); err == nil; {
			var size, n int
			size, n, _, _, err = unix.Recvmsg(fd, data, oob, unix.MSG_PEEK|unix.MSG_CMSG_CLOEXEC)
			if size <= 0 { // for 0, see Record.Capture
				break
			}
			fds, _ := sys.Rights(oob[:max(n, 0)])
			var files []*os.File
			for _, fd := range fds {
				files = append(files, os.NewFile(uintptr(fd), "kept"))
			}
			if size > 1 || len(files) > 0 {
				messages = append(messages, message{slices.Clone(data[1:size]), files})
			}
		}
		return nil
	})
	return messages
}

// Put keeps duplicates of files.
func (s *Shelf) Put(files ...*os.File) (*Box, error) {
	fds, err := descriptors(files)
	if err != nil {
		return nil, err
	}
	defer runtime.KeepAlive(files)
	return s.PutFDs(fds...)
}

// PutFDs is like Put for descriptors.
func (s *Shelf) PutFDs(fds ...int) (*Box, error) { return s.put(nil, fds) }

func (s *Shelf) put(data []byte, fds []int) (*Box, error) {
	b, err := s.box()
	if err != nil {
		return nil, fmt.Errorf("store files: %w", err)
	}
	if err := b.send(data, fds); err != nil {
		b.Drop()
		return nil, err
	}
	return b, nil
}

// Replace atomically replaces the files in the box. After an error, the box is unchanged.
func (b *Box) Replace(files ...*os.File) error {
	fds, err := descriptors(files)
	if err != nil {
		return err
	}
	defer runtime.KeepAlive(files)
	return b.ReplaceFDs(fds...)
}

// ReplaceFDs is like Replace for descriptors.
func (b *Box) ReplaceFDs(fds ...int) error { return b.replace(nil, fds) }

func (b *Box) replace(data []byte, fds []int) error {
	err := b.send(data, fds)
	if err == nil {
		b.discard()
	}
	return err
}

func (b *Box) send(data []byte, fds []int) error {
	if len(fds) > MaxSet {
		return fmt.Errorf("store files: %d in one set; the limit is %d", len(fds), MaxSet)
	} else if err := sendMessage(b.ends[1], data, fds); err != nil {
		return fmt.Errorf("store files: %w", err)
	}
	return nil
}

// descriptors returns those of files without changing their mode, as os.File.Fd would.
func descriptors(files []*os.File) ([]int, error) {
	fds := make([]int, len(files))
	for i, f := range files {
		if err := sys.Control(f, func(fd int) error { fds[i] = fd; return nil }); err != nil {
			return nil, fmt.Errorf("store files: %w", err)
		}
	}
	return fds, nil
}

// discard removes the oldest message. The kernel closes the descriptors that a reader does not take; see unix(7).
func (b *Box) discard() { _, _ = unix.Read(b.ends[0], make([]byte, 1)) }

// box is an empty one.
func (s *Shelf) box() (b *Box, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.free); n > 0 {
		b, s.free = s.free[n-1], s.free[:n-1]
		return b, nil
	}
	b = &Box{shelf: s}
	if b.ends, err = queue(); err != nil {
		return nil, err
	}
	if err := sendRights(s.ends[1], b.ends[0]); err != nil {
		return nil, errors.Join(err, unix.Close(b.ends[0]), unix.Close(b.ends[1]))
	}
	return b, nil
}

// Drop closes the duplicates. It is called once.
func (b *Box) Drop() {
	b.discard()
	b.shelf.mu.Lock()
	defer b.shelf.mu.Unlock()
	b.shelf.free = append(b.shelf.free, b)
}
