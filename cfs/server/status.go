package server

import (
	"encoding/json"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/api"
)

// report answers Report.
func (s *Server) report() ([]byte, error) {
	status := api.CFSServer{Recovering: s.recovering, Orphans: len(s.orphans.files)}
	for _, node := range slices.Sorted(maps.Keys(s.sessions)) {
		c := s.sessions[node]
		status.Inodes += s.tokens.Count(node)
		status.Clients = append(status.Clients, api.CFSClient{Node: node, Connected: c.link != nil,
			Tokens: s.tokens.Count(node), Locks: s.locks.Count(node), Requests: c.requests, BytesRead: c.read,
			BytesWritten: c.wrote})
	}
	return json.Marshal(status)
}

// who answers Who.
func (s *Server) who(path string) ([]byte, error) {
	const maxLocks = 32 // of a node, so that the answer fits into a message
	fd, err := unix.Openat2(s.files.root, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return nil, err
	}
	defer closeFD(fd)
	e, err := s.files.entry(fd, "")
	if err != nil {
		return nil, err
	}
	users, locks := []api.CFSUser{}, s.locks.Locks(e.File)
	for _, node := range slices.Sorted(maps.Keys(s.sessions)) {
		use, held := s.sessions[node].uses[e.File], s.tokens.Held(node, e.File)
		u := api.CFSUser{Node: node, Token: held.String(), Open: use&rpc.Open != 0, Writing: use&rpc.Writing != 0,
			Executing: use&rpc.Executing != 0}
		for _, l := range locks {
			if l.Node == node && len(u.Locks) < maxLocks {
				u.Locks = append(u.Locks, api.CFSLock{Start: l.Start, End: l.End, PID: l.PID,
					Write: l.Type == lock.Write, Flock: l.Flock})
			}
		}
		if u.Open || held != token.None || len(u.Locks) > 0 {
			users = append(users, u)
		}
	}
	return json.Marshal(users)
}
