package applet_test

import "ssi/internal/api"

func (d *fakeDaemon) handleIPC() {
	handle(d, api.MethodIPC, func(struct{}) (any, error) {
		hot := []api.HotPage{{Offset: 4096, Handovers: 20}, {Offset: 8192, Handovers: 900}}
		return api.IPC{Errors: []string{"node 3: it is missing: timed out"}, Nodes: []api.NodeIPC{{
			Node: 1,
			SysV: []api.SysVObject{{Kind: "sem", ID: 16777216, Key: -2, Mode: 0o600, Count: 3},
				{Kind: "shm", ID: 16777217, Mode: 0o640, Count: 2, Bytes: 1 << 20}},
			Files: []api.ShmFile{{Name: "ring\x1b[2J", Size: 16384, Mode: 0o600, Object: "shm/81"}},
			Memory: []api.SharedMemory{{Object: "shm/81", Home: 1, Size: 16384, Pages: 3, Handovers: 920, Hottest: hot, PIDs: []int32{33000}},
				{Object: "sysv/16777217", Home: 1, Size: 1 << 20, Pages: 250, Lost: 6}},
			Sockets: []api.RelayedSocket{{Kind: "stream", Name: "/srv/redis.sock", PID: 33001, Peer: 2, PeerPID: 66002}},
		}, {
			Node:   2,
			SysV:   []api.SysVObject{{Kind: "msg", ID: 33554432, Mode: 0o666, Count: 7, Bytes: 70}},
			Queues: []api.Queue{{Name: "/jobs", Mode: 0o100644, Messages: 1, MaxMessages: 10}},
			Memory: []api.SharedMemory{{Object: "shm/81", Home: 1, Size: 16384, Pages: 1, Handovers: 920, Hottest: hot, PIDs: []int32{66000, 66001}}},
			Sockets: []api.RelayedSocket{{Kind: "stream", Name: "/srv/redis.sock", Client: true, PID: 66002, Peer: 1, PeerPID: 33001},
				{Kind: "fifo", Name: "/srv/fifo", Client: true, Peer: 1}},
		}}}, nil
	})
}
