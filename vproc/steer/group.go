package steer

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/vproc/socket"
)

// Some sockets of a migration group depend on each other: the ends of a detached connection, and sockets that share an
// address by SO_REUSEPORT. Of the latter, the first stands for all in routes and marks. The others are its siblings.

// CheckGroup must be called when all files of the processes that migrate together have been taken. It fails if a
// socket depends on one that stays.
func CheckGroup(departures ...*Departure) error {
	group, inodes := map[flow]*leaving{}, map[uint64]bool{}
	for _, d := range departures {
		for _, l := range d.sockets {
			if !l.taken {
				continue
			}
			inodes[l.inode], inodes[l.shadowInode] = true, true
			if !l.Sibling && (l.Detached || group[l.flow] == nil) {
				group[l.flow] = l
			}
		}
	}
	for _, d := range departures {
		for _, l := range d.sockets {
			var err error
			if l.Connecting && d.followsListener(l.flow) {
				continue
			} else if l.taken && l.Detached && l.flow.peerOnOwner() {
				err = l.checkPeer(group)
			} else if l.taken && l.mayHaveSiblings() && (l.SharesPort() || l.Sibling || len(l.members) > 1) {
				err = l.checkRivals(inodes)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// mayHaveSiblings reports whether other sockets with the same address can migrate with this one. A UDP placeholder
// cannot stand for others, because each has its own queue. A listener keeps sharing its address if the program clears
// SO_REUSEPORT.
func (l *leaving) mayHaveSiblings() bool {
	return l.Listens || l.SharesPort() && l.UDP() && l.Detached
}

// checkRivals fails if a socket that stays takes some of the connections or datagrams for this one's address.
func (l *leaving) checkRivals(leaving map[uint64]bool) error {
	if l.Sibling && leaving[l.first.inode] {
		return nil
	}
	all, err := l.guest.space().sockets(l.flow.Protocol)
	if l.Sibling || slices.ContainsFunc(all, func(e entry) bool { return e.flow == l.flow && !leaving[e.inode] }) {
		return fmt.Errorf("%s is shared with a socket that is not migrating (SO_REUSEPORT)", l.flow)
	}
	return cmp.Or(err, l.checkChooser(all))
}

// checkChooser fails if a listener that has cleared SO_REUSEPORT takes all connections of its group, here or on the
// target. That applies to the first in the kernel's table (inet_lhash2_lookup), where a new listener is first for IPv4
// and last for IPv6 (__inet_hash).
func (l *leaving) checkChooser(table []entry) error {
	here := slices.IndexFunc(table, func(e entry) bool { return e.flow == l.flow })
	if here < 0 || len(l.members) < 2 {
		return nil
	}
	there := l.members[len(l.members)-1]
	if l.Family == unix.AF_INET6 {
		there = l.inode
	}
	if first := table[here].inode; first != there && (l.exclusive[first] || l.exclusive[there]) {
		return fmt.Errorf("%s has several listeners, and one of them has cleared SO_REUSEPORT", l.flow)
	}
	return nil
}

// addMember records a socket with the address of l, or l itself.
func (l *leaving) addMember(member *leaving) {
	if l.members = append(l.members, member.inode); !member.SharesPort() {
		if l.exclusive == nil {
			l.exclusive = map[uint64]bool{}
		}
		l.exclusive[member.inode] = true
	}
}

// joinSiblings makes a socket the sibling of one that is leaving, if there is any. The lock is held.
func (s *Steering) joinSiblings(l *leaving) (joined bool, err error) {
	if !l.mayHaveSiblings() {
		return false, nil
	}
	first := s.firsts[l.origin(s)]
	switch {
	case first == nil:
		return false, nil
	case slices.Contains(first.members, l.inode) || first.Detached != l.Detached:
		return false, errors.New("the socket is being migrated")
	}
	l.Sibling, l.first = true, first
	first.addMember(l)
	return true, nil
}

// origin identifies a socket in the cluster.
type origin struct {
	owner id.Node // for a detached socket, the source of its migration
	flow  flow
}

func (l *leaving) origin(s *Steering) origin {
	if l.guest != nil {
		return origin{l.guest.owner, l.flow}
	}
	return origin{s.c.Node, l.flow}
}

// restoreSibling restores a socket beside the first one with its address.
func (a *Arrival) restoreSibling(in *arriving, owner id.Node) (err error) {
	var st unix.Stat_t
	a.s.mu.Lock()
	first := a.s.unstarted[origin{owner, in.flow}]
	if err = errDamaged; first != nil {
		err = unix.Fstat(first.fd, &st)
	}
	a.s.mu.Unlock()
	if err != nil {
		return err
	}
	if in.fd, err = a.stock.open(first.guest.space(), in.State); err != nil {
		return err
	}
	if err := unix.Fchown(in.fd, int(st.Uid), -1); err != nil { // only sockets of one user can share a port
		return err
	}
	if !first.SharesPort() {
		_ = unix.SetsockoptInt(first.fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) // Make reports the conflict
		defer func() { _ = unix.SetsockoptInt(first.fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 0) }()
	}
	return in.Make(in.fd)
}

// link records a restored socket that others of its group may depend on.
func (s *Steering) link(in *arriving, owner id.Node) {
	if !in.Detached && !in.Listens {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	key := origin{owner, in.flow}
	if other := s.unstarted[origin{owner, in.flow.reversed()}]; other != nil && in.flow.connection() {
		in.partners, other.partners = append(in.partners, other), append(other.partners, in)
	} else if first := s.unstarted[key]; first != nil && in.Sibling {
		first.partners = append(first.partners, in)
		return
	}
	s.unstarted[key], in.key = in, key
}

// unlink forgets a socket whose Arrival ends. The lock is held.
func (s *Steering) unlink(in *arriving) {
	if s.unstarted[in.key] == in {
		delete(s.unstarted, in.key)
	}
}

// wakePartners lets the sockets that depend on a starting one receive. They would drop its first packets while they
// wait for the End of their own Arrival. The lock is held.
func (in *arriving) wakePartners() {
	for _, other := range in.partners {
		if other.fd >= 0 && !other.UDP() {
			socket.Hear(other.fd)
		}
	}
}

// wakeListeners starts the listeners that would drop the SYN of a connecting socket. The lock is held.
func (s *Steering) wakeListeners(client *arriving) {
	for _, f := range client.flow.reversed().bound() {
		if l := s.unstarted[origin{client.key.owner, f}]; l != nil && l.Listens && l.Detached && l.fd >= 0 {
			l.wakePartners()
			_ = l.Start(l.fd) // its own Arrival repeats that, and reports an error
		}
	}
}
