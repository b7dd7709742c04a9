package service

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/netconf"
	"ssi/internal/retry"
	"ssi/internal/sockdiag"
)

// A service follows a drained job that has sockets on its address. The job goes first. The address is muted until it
// leaves too, so that this node does not reset the job's clients. See docs/decisions/0119-addresses-follow-jobs.md.

const (
	// mutedPrefix and an address are the name of a file that exists while the address may be muted.
	mutedPrefix = flagDir + "/.muted-"
	// orphanTime is how long closed connections may take to send their last bytes before their address leaves.
	orphanTime = 3 * time.Second
)

// mute calls netconf.MuteRefusals and records that.
func mute(addr netip.Addr) error {
	if err := os.WriteFile(mutedPrefix+addr.String(), nil, 0o644); err != nil {
		return err
	}
	return netconf.MuteRefusals(addr, true)
}

// unmute undoes mute, if that was called.
func unmute(addr netip.Addr) error {
	mark := mutedPrefix + addr.String()
	if _, err := os.Stat(mark); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(netconf.MuteRefusals(addr, false), os.Remove(mark))
}

// HasMutedAddress reports whether Follow is in progress, or was interrupted.
func (s *Services) HasMutedAddress() bool {
	marks, _ := filepath.Glob(mutedPrefix + "*") // the pattern is valid
	return len(marks) > 0
}

// Follow moves the services that have some addresses of this node to the target of a migration. If they can move, it
// calls migrate, which reports whether the job has left. It returns when they have started there.
func (s *Services) Follow(ctx context.Context, m api.MigrateFrom, migrate func() (left bool)) (err error) {
	names, err := s.followers(ctx, m)
	if err != nil {
		return err
	} else if m.DryRun {
		migrate()
		return nil
	}
	for _, addr := range m.Addresses {
		err = errors.Join(err, mute(addr))
	}
	if err != nil || !migrate() {
		for _, addr := range m.Addresses {
			err = errors.Join(err, unmute(addr))
		}
		return err
	}
	awaitOrphans(ctx, m.Addresses)
	moving, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*writeTime) // even if the caller has gone
	defer cancel()
	for _, name := range names {
		err = errors.Join(err, s.move(moving, api.ServiceMoveParams{Service: name, Node: m.To}))
	}
	if err == nil {
		err = s.awaitStarts(ctx, names, m.To)
	}
	if err != nil {
		return err
	}
	// A service that may run anywhere stays where it is. The record would draw it back there after a later drain.
	return s.update(ctx, func(state *api.ServiceState) (bool, error) {
		for _, name := range names {
			if place, _ := ParsePlace(state.Units[name].Place); place.Kind == PlaceAny { // checkMove has parsed it
				delete(state.Moved, name)
			}
		}
		return true, nil
	})
}

// followers returns the services that have the addresses of a migration, if all of them can move to its target.
func (s *Services) followers(ctx context.Context, m api.MigrateFrom) (names []string, err error) {
	view, err := s.Cluster.Registry().View(ctx)
	if err != nil {
		return nil, err
	}
	state, _, err := load(view)
	if err != nil {
		return nil, err
	}
	here, to := flagged(), m.To
	if m.AsIfUp && m.DryRun { // a drained node accepts no services
		to = 0
	}
	for _, addr := range m.Addresses {
		i := slices.IndexFunc(here, func(name string) bool {
			p, err := parseAddress(addressOf(name))
			return err == nil && p.Addr() == addr
		})
		if i < 0 {
			return nil, errno.New(errno.Unavailable, "", 0, "no service on the node has its address %s any more", addr)
		} else if err := s.checkMove(&state, here[i], to); err != nil {
			return nil, errno.New(errno.KindOf(err), "", 0, "it uses the address %s of %s, which cannot follow it: %v",
				addr, here[i], err)
		}
		names = append(names, here[i])
	}
	return names, nil
}

// awaitOrphans waits briefly for the connections on some addresses that are closed and not finished. No process has
// them, so they cannot migrate.
func awaitOrphans(ctx context.Context, addresses []netip.Addr) {
	const unfinished = 1<<unix.BPF_TCP_FIN_WAIT1 | 1<<unix.BPF_TCP_CLOSING | 1<<unix.BPF_TCP_LAST_ACK
	ctx, cancel := context.WithTimeout(ctx, orphanTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 50*time.Millisecond) {
		found := false
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			_ = sockdiag.ListInet(family, unix.IPPROTO_TCP, unfinished, func(c sockdiag.Inet) { // else none is known
				found = found || c.Inode == 0 && slices.Contains(addresses, c.Local.Addr())
			})
		}
		if !found {
			return
		}
	}
}

// awaitStarts waits until a node has started some services, which it does after it has taken their addresses.
func (s *Services) awaitStarts(ctx context.Context, names []string, n id.Node) error {
	ctx, cancel := context.WithTimeout(ctx, 2*jobTime) // for the stop and the start
	defer cancel()
	for range retry.Until(ctx, 10*time.Millisecond, 100*time.Millisecond) {
		state, _, err := load(s.Cluster.Registry().Stale())
		if err != nil {
			return err
		}
		waiting := false
		for _, name := range names {
			failure, tried := state.Started[name][n]
			if failure != "" {
				return fmt.Errorf("%s has failed on node %d: %s", name, n, failure)
			} else if state.Moved[leaderOf(&state, name)] != n {
				return fmt.Errorf("%s was moved to another node than %d", name, n)
			}
			waiting = waiting || !tried
		}
		if !waiting {
			return nil
		}
	}
	return fmt.Errorf("%s has not started on node %d; see `ssi service ls`", names[0], n)
}
