package usock

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// The limits of a Backlog: datagrams and descriptors together, and bytes.
const maxBacklogItems, maxBacklogBytes = 1024, 4 << 20

// Backlog holds datagrams whose receivers have no room, so that a slow receiver neither loses its datagrams nor delays
// those of others. The zero value is empty. It is not safe for concurrent use.
type Backlog struct {
	held         []Outgoing
	items, bytes int
}

// Outgoing is a datagram in a Backlog.
type Outgoing struct {
	To    string // the datagrams of one receiver stay in order
	Size  int
	Files []int       // closed when the datagram leaves the backlog
	Send  func() bool // tries without blocking; false means that the receiver has no room
}

// Add sends a datagram, or holds it for Flush. The caller should wait while the backlog is Full.
func (b *Backlog) Add(d Outgoing) {
	if !slices.ContainsFunc(b.held, func(o Outgoing) bool { return o.To == d.To }) && d.Send() {
		CloseAll(d.Files)
		return
	}
	b.held, b.items, b.bytes = append(b.held, d), b.items+1+len(d.Files), b.bytes+d.Size
}

// Flush sends the datagrams for which there is room now.
func (b *Backlog) Flush() {
	held := b.held
	*b = Backlog{}
	for _, d := range held {
		b.Add(d)
	}
}

// Empty reports whether all datagrams were sent.
func (b *Backlog) Empty() bool { return len(b.held) == 0 }

// Full reports whether the backlog has reached a limit.
func (b *Backlog) Full() bool { return b.items >= maxBacklogItems || b.bytes >= maxBacklogBytes }

// Discard drops all datagrams and returns how many there were.
func (b *Backlog) Discard() int {
	held := b.held
	*b = Backlog{}
	for _, d := range held {
		CloseAll(d.Files)
	}
	return len(held)
}

// Drain retries until all datagrams are sent or ctx ends. It returns the number that it had to discard.
func (b *Backlog) Drain(ctx context.Context) int {
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		if b.Flush(); b.Empty() {
			break
		}
	}
	return b.Discard()
}

// Widen gives a socket a send buffer for a whole Backlog, or for the largest datagram. Only that buffer limits what
// a receiver that is connected to the socket can be sent. It needs CAP_NET_ADMIN.
func Widen(fd int) error {
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 4*maxBacklogBytes)
}

// Successor returns a socket that can send the Backlog of the datagram socket fd after that is closed. Receivers see
// the same path as the sender, but the path does not lead to the successor. An abstract name is not kept.
func Successor(fd int) (int, error) {
	next, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if name, _ := Names(fd); err == nil && name != "" && !Abstract(name) {
		file, _ := Name(next, name) // the datagrams matter more than the name
		_ = unix.Close(file)
	}
	if err == nil {
		_ = Widen(next) // a smaller buffer only delays them
	}
	return next, err
}
