package steer

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/whole"
	"ssi/internal/wire"
	"ssi/vproc/socket"
)

// Guests wait for an owner that reboots. It saves its routes when it shuts down, and restores each when a node claims
// it, because the address may not exist before. While a connection has no placeholder, a firewall rule drops the
// resets that the owner's kernel would send to its peer.
//
// The methods of this file require Steering.mu.

// SavedName is the name of Config.SavedFile in the node's state directory.
const SavedName = "forwarded-sockets"

const (
	// ownerTime is how long connections wait for an owner that has left the cluster. It is less than the 15 minutes
	// after which TCP gives up by default (tcp_retries2 in tcp(7)).
	ownerTime = 10 * time.Minute
	// maxSavedSize limits Config.SavedFile, in bytes.
	maxSavedSize = 256 << 20
	// maxListedPorts is the number of ports above which the rule applies to all.
	maxListedPorts = 1024
)

// peerOnOwner reports whether a connection's other end is on its owner, and so does not survive that node's reboot.
func (f flow) peerOnOwner() bool {
	return f.connection() && (f.Remote.addr().IsLoopback() || f.Remote.Addr == f.Local.Addr)
}

// saveRoutes prepares for the machine's shutdown.
func (s *Steering) saveRoutes() error {
	all := map[flow]*SavedRoute{}
	maps.Copy(all, s.saved)
	var errs error
	for f, r := range s.routes {
		saved, err := &SavedRoute{Flow: wire.Append(nil, f), User: r.uid}, error(nil)
		if r.moving || r.guest != nil || f.peerOnOwner() {
			continue
		} else if !f.connection() {
			err = sys.Control(r.holder, func(fd int) (err error) {
				saved.Placeholder, err = socket.DescribePlaceholder(fd)
				return err
			})
		}
		if errs = errors.Join(errs, err); err == nil {
			all[f] = saved
		}
	}
	if len(all) == 0 {
		return errs
	}
	data, err := proto.Marshal(&SavedRoutes{Routes: slices.Collect(maps.Values(all))})
	if err == nil {
		err = whole.Write(s.c.SavedFile, 0o600, data)
	}
	if err == nil {
		err = dropResets(all)
	}
	return errors.Join(errs, err)
}

// readRoutes returns the saved routes, and for how much longer their guests wait. It returns nil if there is no file.
func readRoutes(file string) (routes map[flow]*SavedRoute, left time.Duration, err error) {
	info, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, nil
	} else if err != nil {
		return nil, 0, err
	}
	var list SavedRoutes
	data, err := whole.Read(file, maxSavedSize)
	if err == nil {
		err = proto.Unmarshal(data, &list)
	}
	routes, left = map[flow]*SavedRoute{}, min(ownerTime-time.Since(info.ModTime()), ownerTime)
	for _, saved := range list.Routes {
		if f := (flow{}); left > 0 && wire.Decode(saved.Flow, &f) && (f.connection() || saved.Placeholder != nil) {
			routes[f] = saved
		}
	}
	return routes, left, err
}

// DropSavedResets adds the rule for the routes in a Config.SavedFile, because the Steering may start after the network
// is up. It must be called before that, or the Steering could already have removed the rule for good. It calls
// prepare first if the rule is needed.
func DropSavedResets(file string, prepare func()) error {
	const margin = 10 * time.Second // for the Steering to find the routes unexpired too
	routes, left, err := readRoutes(file)
	if len(routes) == 0 || left < margin {
		return err
	}
	prepare()
	return dropResets(routes)
}

// loadRoutes reads the routes that were saved before a reboot, and forgets them when their guests have given up.
func (s *Steering) loadRoutes() error {
	saved, left, err := readRoutes(s.c.SavedFile)
	maps.DeleteFunc(saved, func(f flow, _ *SavedRoute) bool { return s.routes[f] != nil })
	s.saved = saved
	if len(s.saved) == 0 {
		return errors.Join(err, s.endSaved())
	}
	s.wg.Go(func() {
		if retry.Pause(s.ctx, left) == nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.warnSaved(s.endSaved())
		}
	})
	return errors.Join(err, dropResets(s.saved))
}

// endSaved forgets the saved routes.
func (s *Steering) endSaved() error {
	if s.saved == nil {
		return nil
	}
	s.saved = nil
	if err := dropResets(nil); err != nil {
		return err // the next daemon finds the file and tries again
	}
	return os.Remove(s.c.SavedFile)
}

// restoreRoutes gives the saved routes among some claimed flows their placeholders.
func (s *Steering) restoreRoutes(flows []flow) {
	if len(s.saved) == 0 {
		return
	}
	for _, f := range flows {
		if saved := s.saved[f]; saved != nil && s.routes[f] == nil {
			s.warnSaved(s.restoreRoute(f, saved))
		}
		delete(s.saved, f)
	}
	if len(s.saved) == 0 {
		s.warnSaved(s.endSaved())
	}
}

func (s *Steering) restoreRoute(f flow, saved *SavedRoute) error {
	fd, err := -1, s.openCapture()
	if err == nil && !f.udp() {
		err = s.raw.want(f.Local.Port)
	}
	if err == nil && f.connection() {
		fd, err = socket.Placeholder(f.Local.addrPort(), f.Remote.addrPort())
	} else if err == nil {
		fd, err = saved.Placeholder.NewPlaceholder()
	}
	if err != nil {
		return fmt.Errorf("%s: %w", f, err)
	}
	r := &route{uid: saved.User, since: time.Now()}
	if s.addRoute(f, r); f.connection() {
		s.setHolder(r, os.NewFile(uintptr(fd), "placeholder"))
	} else {
		r.v6only = saved.Placeholder.Option(unix.SOL_IPV6, unix.IPV6_V6ONLY) != 0
		s.hold(f, r, fd)
	}
	return nil
}

func (s *Steering) warnSaved(err error) {
	if err != nil {
		s.c.Log.Warn("cannot keep migrated sockets across a reboot of this node", "op", "steer", "err", err)
	}
}

// dropResets replaces the rule that drops resets from the ports of some connections, or removes it if there are none.
// A reset that refuses a new connection has the ACK flag (RFC 9293, section 3.10.7.1), and passes.
func dropResets(routes map[flow]*SavedRoute) error {
	const flagsAt = 13
	c := &nftables.Conn{}
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: "ssi-reboot"}
	c.DelTable(c.AddTable(table)) // it need not exist
	var ports []nftables.SetElement
	listed := map[uint16]bool{}
	for f := range routes {
		if f.connection() && !listed[f.Local.Port] {
			listed[f.Local.Port] = true
			ports = append(ports, nftables.SetElement{Key: binaryutil.BigEndian.PutUint16(f.Local.Port)})
		}
	}
	if len(ports) > 0 {
		chain := c.AddChain(&nftables.Chain{Table: c.AddTable(table), Name: "out", Type: nftables.ChainTypeFilter,
			Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityRaw})
		match := []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Register: 1, Data: []byte{unix.IPPROTO_TCP}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flagsAt, Len: 1},
			&expr.Cmp{Register: 1, Data: []byte{flagReset}}}
		if len(ports) <= maxListedPorts {
			set := &nftables.Set{Table: table, Anonymous: true, Constant: true, KeyType: nftables.TypeInetService}
			if err := c.AddSet(set, ports); err != nil {
				return fmt.Errorf("nf_tables: %w", err)
			}
			match = append(match, &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Len: 2},
				&expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID})
		}
		c.AddRule(&nftables.Rule{Table: table, Chain: chain,
			Exprs: append(match, &expr.Verdict{Kind: expr.VerdictDrop})})
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("nf_tables: %w", err)
	}
	return nil
}
