package ics

import (
	"golang.org/x/sys/unix"

	"ssi/internal/id"
)

// Traffic counts the TCP segments sent to a peer.
type Traffic struct {
	Delivered     uint32
	Retransmitted uint32
	Duplicates    uint32 // retransmissions of segments that the peer already had
}

// TakeTraffic returns the traffic of messages and calls since the previous call. It omits bulk streams, which fill
// queues and so lose packets on a healthy network. It must not be called concurrently.
func (t *Transport) TakeTraffic() map[id.Node]Traffic {
	all := map[id.Node]Traffic{}
	for _, c := range t.connsWhere(func(c *conn) bool { return c.proto == protoRaft || c.proto == protoICS }) {
		c.withSocket(func(fd int) error {
			info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
			if err != nil {
				return err
			}
			sum, total := all[c.peer], Traffic{info.Delivered, info.Total_retrans, info.Dsack_dups}
			sum.Delivered += total.Delivered - c.counted.Delivered
			sum.Retransmitted += total.Retransmitted - c.counted.Retransmitted
			sum.Duplicates += total.Duplicates - c.counted.Duplicates
			all[c.peer], c.counted = sum, total
			return nil
		})
	}
	return all
}
