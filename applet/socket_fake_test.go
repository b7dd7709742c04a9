package applet_test

import "ssi/internal/api"

func (d *fakeDaemon) handleSharedSockets() {
	handle(d, api.MethodSocketShare, func(p []api.SocketRule) (any, error) { return struct{}{}, d.note(api.MethodSocketShare, p) })
	handle(d, api.MethodSocketList, func(struct{}) (any, error) {
		return api.SocketList{
			Rules: []api.SocketRule{{Name: "@*", Shared: true, Default: true}, {Name: "6379", Shared: true}, {Name: "@own"}},
			Sockets: []api.SharedSocket{{Name: "127.0.0.1:6379", Type: "stream", Node: 2, UID: 104, Here: api.SocketProxy},
				{Name: "@a\x00\tb", Type: "seqpacket", Node: 1, PID: 33000, Here: api.SocketOwn}}}, nil
	})
}
