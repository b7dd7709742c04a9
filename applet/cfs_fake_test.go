package applet_test

import (
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

func (d *fakeDaemon) handleCFS() {
	handle(d, api.MethodCFSMove, func(p api.CFSMoveParams) (any, error) {
		if p.Dir == "/srv/slow" {
			return nil, errno.New(errno.Unknown, "", 0, "%s: the move %s", p.Dir, api.MoveContinues)
		}
		if p.Node == 3 && !p.Force {
			return nil, errno.New(errno.Unavailable, "", 0, "%s: it is refused", p.Dir)
		}
		return struct{}{}, nil
	})
	handle(d, api.MethodCFSStatus, func(struct{}) (any, error) {
		return api.CFSStatus{Mounts: []api.CFSMount{
			{Name: "cfs-root", Dir: "/", Node: 1, Ready: true, Connected: true, Requests: 2000, Hits: 1990, Inodes: 70, Tokens: 60,
				BytesRead: 3 << 20, BytesWritten: 1536, Journal: 100, Slowest: []api.CFSSlow{{Op: "fsync", Took: 12 * time.Millisecond}},
				Server: &api.CFSServer{Clients: []api.CFSClient{{Node: 1, Connected: true, Tokens: 60, Locks: 1, Requests: 10}, {Node: 2}}}},
			{Dir: "/srv/big", Node: 3, MovesTo: 2, Ready: true, Error: "node 3: no route to host", Waiting: 7 * time.Second, Evictions: 1},
			{Dir: "/mnt", Node: 1, Sessions: []id.Node{2}},
		}}, nil
	})
}
