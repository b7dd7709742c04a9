package relay

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/lvs/table"
)

// redirect keeps a table for each virtual address, which turns packets for a service to its front:
//
//	ip daddr VIP dnat to : tcp dport map @ports_tcp
type redirect struct {
	conn    *nftables.Conn // it stays open: closing one waits until the kernel has freed what was replaced
	written map[netip.Addr]map[table.Service]uint16
}

func tableOf(vip netip.Addr) *nftables.Table {
	t := &nftables.Table{Name: fmt.Sprintf("ssi_relay_%x", vip.AsSlice()), Family: nftables.TableFamilyIPv6}
	if vip.Is4() {
		t.Family = nftables.TableFamilyIPv4
	}
	return t
}

// set writes the table unless it is as it should be.
func (r *redirect) set(vip netip.Addr, fronts map[table.Service]*front) (err error) {
	if r.conn == nil {
		if r.conn, err = nftables.New(nftables.AsLasting()); err != nil {
			return fmt.Errorf("relay %s: nftables: %w", vip, err)
		}
	}
	if r.written == nil {
		r.written = map[netip.Addr]map[table.Service]uint16{}
	}
	ports := map[table.Service]uint16{}
	for s, f := range fronts {
		ports[s] = f.port
	}
	t, old := tableOf(vip), r.written[vip]
	if _, err := r.conn.ListTableOfFamily(t.Name, t.Family); err != nil {
		old = nil
	}
	if old != nil && maps.Equal(old, ports) {
		return nil
	}
	if err := r.write(vip, ports); err != nil {
		_ = r.conn.CloseLasting() // it may hold answers yet
		r.conn = nil
		return fmt.Errorf("relay %s: table %s of nftables: %w", vip, t.Name, err)
	}
	r.written[vip] = ports
	return forget(vip, old, ports)
}

// write replaces the table, all at once.
func (r *redirect) write(vip netip.Addr, ports map[table.Service]uint16) error {
	c, t := r.conn, tableOf(vip)
	c.DelTable(c.AddTable(t))
	c.AddTable(t)
	var chains []*nftables.Chain
	for name, hook := range map[string]*nftables.ChainHook{"prerouting": nftables.ChainHookPrerouting,
		"output": nftables.ChainHookOutput} {
		chains = append(chains, c.AddChain(&nftables.Chain{Name: name, Table: t, Type: nftables.ChainTypeNAT,
			Hooknum: hook, Priority: nftables.ChainPriorityNATDest}))
	}
	destination := uint32(24) // where the header has it
	if vip.Is4() {
		destination = 16
	}
	for _, p := range []table.Proto{table.TCP, table.UDP} {
		set := &nftables.Set{Table: t, Name: "ports_" + p.String(), IsMap: true, KeyType: nftables.TypeInetService,
			DataType: nftables.TypeInetService}
		if err := c.AddSet(set, nil); err != nil {
			return err
		}
		var elements []nftables.SetElement
		for s, port := range ports {
			if s.Proto == p {
				elements = append(elements, nftables.SetElement{Key: binary.BigEndian.AppendUint16(nil, s.Port),
					Val: binary.BigEndian.AppendUint16(nil, port)})
			}
		}
		for some := range slices.Chunk(elements, 1024) { // an attribute has 64 KiB
			if err := c.SetAddElements(set, some); err != nil {
				return err
			}
		}
		for _, chain := range chains {
			c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: []expr.Any{
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: destination,
					Len: uint32(vip.BitLen() / 8)},
				&expr.Cmp{Register: 1, Data: vip.AsSlice()},
				&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
				&expr.Cmp{Register: 1, Data: []byte{byte(p)}},
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
				&expr.Lookup{SourceRegister: 1, DestRegister: 1, IsDestRegSet: true, SetName: set.Name, SetID: set.ID},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(t.Family), RegProtoMin: 1},
			}})
		}
	}
	return c.Flush()
}

// stale matches the flows of UDP to some ports of an address.
type stale struct {
	vip   netip.Addr
	ports map[uint16]bool
}

func (s stale) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	return f.Forward.Protocol == unix.IPPROTO_UDP && s.ports[f.Forward.DstPort] &&
		f.Forward.DstIP.Equal(s.vip.AsSlice())
}

// forget has the kernel decide anew about the senders of datagrams whose front has come or gone: it would hold to
// what it decided for the first one as long as they go on sending.
func forget(vip netip.Addr, old, now map[table.Service]uint16) error {
	match := stale{vip, map[uint16]bool{}}
	for _, ports := range []map[table.Service]uint16{old, now} {
		for s := range ports {
			if s.Proto == table.UDP && old[s] != now[s] {
				match.ports[s.Port] = true
			}
		}
	}
	if len(match.ports) == 0 {
		return nil
	}
	family := netlink.InetFamily(tableOf(vip).Family) // NFPROTO_ and AF_ agree
	if _, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, family, match); err != nil {
		return fmt.Errorf("relay %s: flush UDP flows: %w", vip, err)
	}
	return nil
}

// close removes the tables.
func (r *redirect) close() error {
	var c nftables.Conn
	for vip := range r.written {
		c.DelTable(c.AddTable(tableOf(vip)))
	}
	if r.conn != nil {
		_ = r.conn.CloseLasting() // nothing waits to be written
	}
	*r = redirect{}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("relay: remove its nftables tables: %w", err)
	}
	return nil
}
