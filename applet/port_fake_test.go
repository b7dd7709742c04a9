package applet_test

import (
	"net/netip"

	"ssi/internal/api"
)

func (d *fakeDaemon) handlePorts() {
	handle(d, api.MethodPortAdd, func(p api.PortAddParams) (any, error) { return struct{}{}, d.note(api.MethodPortAdd, p) })
	handle(d, api.MethodPortRemove, func(p api.PortRemoveParams) (any, error) { return struct{}{}, d.note(api.MethodPortRemove, p) })
	handle(d, api.MethodPortList, func(p api.PortListParams) (any, error) {
		if len(p.Ranges) > 0 {
			return api.PortList{}, nil
		}
		return api.PortList{Registered: []api.PortRule{
			{Proto: "tcp", First: 80, Last: 90, Weight: 1, Check: true},
			{Proto: "udp", First: 53, Last: 53, Node: 2, Weight: 5, Service: "dns"},
		}, Servers: []api.PortServer{
			{Proto: "tcp", Port: 80, Node: 1, Weight: 10, Active: 2, Conns: 30, ConnRate: 4, InRate: 500, OutRate: 6000},
			{Proto: "tcp", Port: 80, Node: 2, Bound: netip.MustParseAddr("10.85.0.2"), Failing: true},
		}}, nil
	})
}
