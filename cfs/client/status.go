package client

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/api"
	"ssi/internal/fuse"
)

const maxSlow = 5

// Status holds a client's state and counters. The counters start at zero in each process.
type Status struct {
	Connected    bool          `json:"connected"`
	Waiting      time.Duration `json:"waiting"`  // longest current wait of a request, except for a lock
	Requests     uint64        `json:"requests"` // FUSE requests
	Hits         uint64        `json:"hits"`     // requests answered without waiting
	Messages     uint64        `json:"messages"` // messages sent to the server
	BytesRead    uint64        `json:"bytes_read"`
	BytesWritten uint64        `json:"bytes_written"`
	Revokes      uint64        `json:"revokes"`
	Evictions    uint64        `json:"evictions"`
	EventsLost   uint64        `json:"events_lost"` // remote events that local watchers may have missed
	Passed       uint64        `json:"passed"`      // passthrough opens, to the write-back mount or the disk
	Inodes       int           `json:"inodes"`
	Tokens       int           `json:"tokens"`
	Journal      int           `json:"journal"`  // bytes that may not be on the server's disk yet
	Changing     bool          `json:"changing"` // the server expects changes
	Slowest      []Slow        `json:"slowest"`
	Loss         api.CFSLoss   `json:"loss,omitzero"` // the latest; it survives a restart
}

// Slow is the longest time that one type of request has taken.
type Slow struct {
	Op   string        `json:"op"`
	Took time.Duration `json:"took"`
}

var opNames = [...]string{fuse.Lookup: "lookup", fuse.Getattr: "getattr", fuse.Setattr: "setattr",
	fuse.Readlink: "readlink", fuse.Symlink: "symlink", fuse.Mknod: "mknod", fuse.Mkdir: "mkdir",
	fuse.Unlink: "unlink", fuse.Rmdir: "rmdir", fuse.Rename: "rename", fuse.Rename2: "rename", fuse.Link: "link",
	fuse.Open: "open", fuse.Read: "read", fuse.Write: "write", fuse.Statfs: "statfs", fuse.Release: "close",
	fuse.Flush: "close", fuse.Fsync: "fsync", fuse.Fsyncdir: "fsync", fuse.Setxattr: "setxattr",
	fuse.Removexattr: "setxattr", fuse.Getxattr: "getxattr", fuse.Listxattr: "getxattr", fuse.Readdir: "readdir",
	fuse.Getlk: "lock", fuse.Setlk: "lock", fuse.Create: "create", fuse.Tmpfile: "create",
	fuse.Fallocate: "fallocate", fuse.Lseek: "lseek"}

// countRequest updates the statistics for a completed request.
func (c *Client) countRequest(q *request) {
	s := &c.status
	s.Requests++
	if q.waitingSince.IsZero() {
		s.Hits++
		return
	}
	delete(c.waiting, q)
	if int(q.Op) >= len(opNames) || opNames[q.Op] == "" {
		return
	}
	slow := Slow{opNames[q.Op], time.Since(q.waitingSince)}
	if i := slices.IndexFunc(s.Slowest, func(old Slow) bool { return old.Op == slow.Op }); i < 0 {
		s.Slowest = append(s.Slowest, slow)
	} else {
		s.Slowest[i].Took = max(s.Slowest[i].Took, slow.Took)
	}
}

// Status returns the current status.
func (c *Client) Status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.status
	s.Changing = c.announced || c.endDue || len(c.buffered) > 0
	s.Slowest = slices.SortedFunc(slices.Values(s.Slowest), func(a, b Slow) int { return cmp.Compare(b.Took, a.Took) })
	s.Slowest, s.Connected, s.Inodes = s.Slowest[:min(len(s.Slowest), maxSlow)], c.serving, len(c.handles)
	s.Connected = s.Connected && c.dropping == 0
	if !c.stopped() {
		s.Journal = c.log.Used()
	}
	for _, n := range c.handles {
		if n.token != token.None {
			s.Tokens++
		}
	}
	for q := range c.waiting {
		if q.Op != fuse.Setlkw {
			s.Waiting = max(s.Waiting, time.Since(q.waitingSince))
		}
	}
	return s
}

// ServerStatus returns the server's status.
func (c *Client) ServerStatus(ctx context.Context) (s api.CFSServer, err error) {
	reply, err := c.callContext(ctx, "get the server status of", &rpc.Request{Op: rpc.Report})
	if err != nil {
		return s, err
	}
	err = json.Unmarshal(reply.Data, &s)
	return s, err
}

// Who returns the nodes that use a file, given its path from the root of the export. The server learns that a node has
// the file open only when another node requests the token.
func (c *Client) Who(ctx context.Context, path string) (users []api.CFSUser, err error) {
	reply, err := c.callContext(ctx, "look for "+path+" in",
		&rpc.Request{Op: rpc.Who, Name: path[:min(len(path), 4096)]})
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(reply.Data, &users)
	return users, err
}
