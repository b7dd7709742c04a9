package steer

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// maxBatch is the number of sockets that a stock opens at once.
const maxBatch = 32

// stock supplies the new sockets of an Arrival. It opens them in growing batches, because each call in a guests'
// namespace wakes another thread. The zero value is empty. It is for one goroutine.
type stock map[socketKind]*batch

type socketKind struct {
	space            *netns // nil is the node's namespace
	family, protocol int32
}

type batch struct {
	spare    []int
	taken    int
	defaults []*socket.Option // of a new socket; nil before the first connection

	choseSource bool // netns.setSource was called
}

// restore creates a socket in a namespace. The caller closes the descriptor even after an error, unless it is -1.
func (s *stock) restore(n *netns, state *socket.State) (int, error) {
	fd, err := s.open(n, state)
	if err != nil {
		return -1, err
	}
	if source := state.WildcardSource(); n != nil && source.IsValid() && !source.IsLoopback() {
		(*s)[socketKind{n, state.Family, state.Protocol}].choseSource = true
		err = n.do(func() error {
			_ = n.setSource(source) // Make notices a failure
			return state.Make(fd)
		})
	} else {
		err = state.Make(fd)
	}
	if !errors.Is(err, socket.ErrSource) {
		return fd, err
	}
	_ = unix.Close(fd)
	state.SetV6Only()
	return s.restore(n, state)
}

// open is State.Open in a namespace. It also calls State.OmitDefaults.
func (s *stock) open(n *netns, state *socket.State) (int, error) {
	if *s == nil {
		*s = stock{}
	}
	kind := socketKind{n, state.Family, state.Protocol}
	if (*s)[kind] == nil {
		(*s)[kind] = &batch{}
	}
	b := (*s)[kind]
	if len(b.spare) == 0 {
		err := n.do(func() error {
			for len(b.spare) == 0 || n != nil && len(b.spare) < min(b.taken, maxBatch) {
				fd, err := state.Open()
				if err != nil {
					return err
				}
				b.spare = append(b.spare, fd)
			}
			return nil
		})
		if len(b.spare) == 0 {
			return -1, err
		}
	}
	fd := b.spare[0]
	b.spare, b.taken = b.spare[1:], b.taken+1
	if b.defaults == nil && state.Connection != nil {
		b.defaults, _ = socket.Options(fd) // else all options are set
	}
	state.OmitDefaults(b.defaults)
	return fd, nil
}

// close closes the sockets that were not needed.
func (s stock) close() {
	for kind, b := range s {
		if b.choseSource {
			_ = kind.space.do(func() error { return kind.space.setSource(netip.Addr{}) }) // a leftover is harmless
		}
		usock.CloseAll(b.spare)
	}
	clear(s)
}
