package firewall

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"
)

const (
	tableName = "ssi"
	// mark is a bit that Kubernetes, Calico, Tailscale and wg-quick(8) do not use.
	mark    = 0x2000
	comment = "ssi: nodes of the cluster"

	dhcpPort, dhcp6Port = 67, 547
	// Neighbor Solicitation and Advertisement: RFC 4861.
	solicitation, advertisement = 135, 136
)

// rules is what was last written to the table.
type rules struct {
	ways    ways
	written bool // this daemon has written the table
}

// keep adds what is missing. Unless w is current, it does not replace a previous daemon's table.
func (r *rules) keep(w ways, current bool) (failed error) {
	var c nftables.Conn
	chains, err := c.ListChains()
	if err != nil {
		return nil //nolint:nilerr // the kernel has no nf_tables
	}
	marked := (reflect.DeepEqual(r.ways, w) || !current && !r.written) &&
		slices.ContainsFunc(chains, func(ch *nftables.Chain) bool { return ch.Table.Name == tableName })
	for _, ch := range slices.DeleteFunc(chains, func(ch *nftables.Chain) bool { return !filters(ch) }) {
		all, err := c.GetRules(ch.Table, ch)
		if err == nil && len(all) == 0 && *ch.Policy == nftables.ChainPolicyAccept {
			continue
		}
		if !marked {
			if err := writeTable(w); err != nil {
				return fmt.Errorf("table %s: %w", tableName, err)
			}
			r.ways, r.written, marked = w, true, true
		}
		if err == nil && (len(all) == 0 || !ours(all[0])) {
			err = accept(ch, all)
		}
		if err != nil {
			failed = cmp.Or(failed, fmt.Errorf("chain %s of table %s: %w", ch.Name, ch.Table.Name, err))
		}
	}
	return failed
}

// filters reports whether a chain of others decides about packets to or from this machine.
func filters(ch *nftables.Chain) bool {
	families := []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}
	return ch.Table.Name != tableName && slices.Contains(families, ch.Table.Family) &&
		ch.Type == nftables.ChainTypeFilter && ch.Hooknum != nil && ch.Policy != nil &&
		(*ch.Hooknum == *nftables.ChainHookInput || *ch.Hooknum == *nftables.ChainHookOutput)
}

// ours reports whether accept has made a rule, also if iptables-save(8) and iptables-restore(8) had it since.
func ours(r *nftables.Rule) bool {
	return bytes.Contains(r.UserData, []byte(comment)) || slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		m, _ := e.(*expr.Match)
		return m != nil && reflect.DeepEqual(m.Info, new(xt.Comment(comment)))
	})
}

// accept makes our rule the first one of a chain that has these.
func accept(ch *nftables.Chain, all []*nftables.Rule) error {
	var c nftables.Conn
	for _, r := range all {
		if ours(r) {
			if err := c.DelRule(&nftables.Rule{Table: ch.Table, Chain: ch, Handle: r.Handle}); err != nil {
				return err
			}
		}
	}
	c.InsertRule(&nftables.Rule{Table: ch.Table, Chain: ch,
		UserData: userdata.AppendString(nil, userdata.TypeComment, comment), Exprs: append(markAs(mark, 0),
			is(word(mark)...), &expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept})})
	return c.Flush()
}

// writeTable replaces our table, all at once.
func writeTable(w ways) error {
	var c nftables.Conn
	t := &nftables.Table{Name: tableName, Family: nftables.TableFamilyINet}
	c.DelTable(c.AddTable(t))
	c.AddTable(t)
	chain := func(name string, hook *nftables.ChainHook) func(...[]expr.Any) {
		ch := c.AddChain(&nftables.Chain{Name: name, Table: t, Type: nftables.ChainTypeFilter, Hooknum: hook,
			Priority: nftables.ChainPriorityFirst})
		return func(conditions ...[]expr.Any) {
			set := append(markAs(^uint32(mark), mark),
				&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1})
			c.AddRule(&nftables.Rule{Table: t, Chain: ch, Exprs: append(slices.Concat(conditions...), set...)})
		}
	}
	in, out := chain("input", nftables.ChainHookInput), chain("output", nftables.ChainHookOutput)
	in(link(expr.MetaKeyIIFNAME, w.tunnel))
	out(link(expr.MetaKeyOIFNAME, w.tunnel))
	for _, family := range []struct {
		number byte
		kind   nftables.SetDatatype
		source uint32 // where the header has it; the destination follows
	}{{unix.NFPROTO_IPV4, nftables.TypeIPAddr, 12}, {unix.NFPROTO_IPV6, nftables.TypeIP6Addr, 8}} {
		set, size := &nftables.Set{Table: t, Name: "nodes_" + family.kind.Name, KeyType: family.kind},
			family.kind.Bytes
		var nodes []nftables.SetElement
		for _, addr := range w.nodes {
			if addr.BitLen() == 8*int(size) {
				nodes = append(nodes, nftables.SetElement{Key: addr.AsSlice()})
			}
		}
		if err := c.AddSet(set, nodes); err != nil {
			return err
		}
		node := func(offset uint32) []expr.Any {
			return append(meta(expr.MetaKeyNFPROTO, family.number),
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
				&expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID})
		}
		out(node(family.source + size))
		for _, name := range w.links { // on other interfaces anybody could claim such an address
			in(link(expr.MetaKeyIIFNAME, name), node(family.source))
		}
	}
	for _, name := range w.links {
		for _, kind := range []byte{solicitation, advertisement} {
			in(link(expr.MetaKeyIIFNAME, name), header(unix.IPPROTO_ICMPV6, 0, kind))
			out(link(expr.MetaKeyOIFNAME, name), header(unix.IPPROTO_ICMPV6, 0, kind))
		}
		for _, port := range []uint16{dhcpPort, dhcp6Port} {
			// a node without a disk that starts anew has no address yet
			in(link(expr.MetaKeyIIFNAME, name), header(unix.IPPROTO_UDP, 2, byte(port>>8), byte(port)))
			out(link(expr.MetaKeyOIFNAME, name), header(unix.IPPROTO_UDP, 0, byte(port>>8), byte(port)))
		}
	}
	return c.Flush()
}

func word(v uint32) []byte { return binary.NativeEndian.AppendUint32(nil, v) }

func is(value ...byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: value} }

func meta(key expr.MetaKey, value ...byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, is(value...)}
}

func link(key expr.MetaKey, name string) []expr.Any {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)
	return meta(key, padded...)
}

// header is true of packets of a protocol that have these bytes in its header.
func header(protocol byte, offset uint32, value ...byte) []expr.Any {
	return append(meta(expr.MetaKeyL4PROTO, protocol),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(len(value))},
		is(value...))
}

// markAs loads the mark of a packet, with these bits of it and those inverted.
func markAs(and, xor uint32) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: word(and), Xor: word(xor)}}
}
