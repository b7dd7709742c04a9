package postcopy

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/wire"
)

// Keeper keeps files over the death of this process: keeper.Client.
type Keeper interface {
	Put(name string, f *os.File) error
	Take(name string) (*os.File, error)
	Names(prefix string) ([]string, error)
	Drop(name string) error
}

const (
	// keptPrefix begins the name of a safe; the number of its inode follows.
	keptPrefix = "postcopy."
	// maxRights is SCM_MAX_FD of unix(7).
	maxRights = 253
)

// safe keeps the files of a pull open. It is a socket that the Keeper has, in which they wait to be received: so a
// process takes one place there however often it forks.
type safe struct {
	name     string
	label    label // is the text of each message
	in, out  *os.File
	messages int
}

func (s *Service) newSafe(l label) (*safe, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	number, err := sys.Inode(fds[0])
	k := &safe{name: fmt.Sprint(keptPrefix, number), label: l,
		in: os.NewFile(uintptr(fds[0]), "safe"), out: os.NewFile(uintptr(fds[1]), "safe")}
	if err = cmp.Or(err, s.keeper.Put(k.name, k.out)); err != nil {
		k.close()
		return nil, fmt.Errorf("have its userfaultfd kept: %w", err)
	}
	return k, nil
}

func (k *safe) close() { _, _ = k.in.Close(), k.out.Close() }

// add has it keep maxRights more files at most.
func (k *safe) add(fds []int) error {
	if err := sys.Control(k.in, func(fd int) error {
		return unix.Sendmsg(fd, wire.Append(nil, k.label), unix.UnixRights(fds...), nil, 0)
	}); err != nil {
		return fmt.Errorf("keep its userfaultfd: %w", err)
	}
	k.messages++
	return nil
}

// hold has it keep the files of these spaces instead of those before.
func (k *safe) hold(spaces []*space) error {
	var fds []int
	for _, s := range spaces {
		fds = append(fds, int(s.uffd))
	}
	old := k.messages
	for some := range slices.Chunk(fds, maxRights) {
		if err := k.add(some); err != nil {
			return err
		}
	}
	for range old {
		if _, err := k.out.Read(make([]byte, 1)); err != nil { // which closes them
			return err
		}
		k.messages--
	}
	return nil
}

// Recover kills the processes whose pulls an earlier daemon has left with a Keeper, which keeps those to come.
func (s *Service) Recover(keeper Keeper) error {
	s.keeper = keeper
	names, err := keeper.Names(keptPrefix)
	for _, name := range names {
		if failed := s.recover(name); failed != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", name, failed))
		}
	}
	return err
}

func (s *Service) recover(name string) error {
	old, err := s.keeper.Take(name)
	if err != nil {
		return err
	}
	defer func() { _ = old.Close() }()
	var l label
	var spaces []*space
	if err := sys.Control(old, func(fd int) (err error) { spaces, err = peek(fd, &l); return err }); err != nil {
		return err
	}
	p, err := s.newPull(l, spaces)
	if err != nil {
		return err
	}
	p.end(errors.New("the daemon that fetched its memory has died"))
	p.abandon() // before anything else ends it
	p.start()
	return s.keeper.Drop(name)
}

// peek is the spaces in a safe, which keeps them.
func peek(safe int, l *label) (spaces []*space, err error) {
	text, oob := wire.Append(nil, l), make([]byte, unix.CmsgSpace(4*maxRights))
	for err = unix.SetsockoptInt(safe, unix.SOL_SOCKET, unix.SO_PEEK_OFF, 0); err == nil; {
		var n int
		_, n, _, _, err = unix.Recvmsg(safe, text, oob, unix.MSG_PEEK|unix.MSG_CMSG_CLOEXEC)
		fds, _ := sys.Rights(oob[:max(n, 0)])
		for _, fd := range fds {
			s := newSpace(fd)
			s.unknown, spaces = true, append(spaces, s)
			_ = s.uffd.WakeAll() // their faults may have been read
		}
	}
	if wire.Decode(text, l); errors.Is(err, unix.EAGAIN) {
		err = nil
	}
	return spaces, err
}
