package netconf

import (
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// MuteRefusals makes this machine drop the TCP resets and ICMP "destination unreachable" messages that it would send
// from an address, or ends that. The clients of sockets that have left ahead of the address then repeat their packets.
func MuteRefusals(addr netip.Addr, mute bool) error {
	const tcpFlagsAt, reset = 13, 0x04
	family, sourceAt, icmp, unreachable := nftables.TableFamilyIPv4, uint32(12), byte(unix.IPPROTO_ICMP), byte(3)
	if addr.Is6() {
		family, sourceAt, icmp, unreachable = nftables.TableFamilyIPv6, 8, unix.IPPROTO_ICMPV6, 1
	}
	c, source := &nftables.Conn{}, addr.AsSlice()
	table := &nftables.Table{Family: family, Name: fmt.Sprintf("ssi-mute-%x", source)}
	c.DelTable(c.AddTable(table)) // it need not exist
	if mute {
		chain := c.AddChain(&nftables.Chain{Name: "out", Table: c.AddTable(table), Hooknum: nftables.ChainHookOutput,
			Priority: nftables.ChainPriorityRaw, Type: nftables.ChainTypeFilter})
		drop := func(protocol byte, at uint32, mask, value byte) {
			c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: sourceAt,
					Len: uint32(len(source))},
				&expr.Cmp{Register: 1, Data: source},
				&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
				&expr.Cmp{Register: 1, Data: []byte{protocol}},
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: at, Len: 1},
				&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
				&expr.Cmp{Register: 1, Data: []byte{value}},
				&expr.Verdict{Kind: expr.VerdictDrop}}})
		}
		drop(unix.IPPROTO_TCP, tcpFlagsAt, reset, reset)
		drop(icmp, 0, 0xff, unreachable)
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("address %s: nf_tables: %w", addr, err)
	}
	return nil
}
