package api

import (
	"fmt"
	"time"

	"ssi/internal/id"
)

// Methods of the cluster file system.
const (
	MethodCFSStatus = "ssi.cfs.Status" // nothing → CFSStatus
	MethodCFSWho    = "ssi.cfs.Who"    // CFSWhoParams → CFSUsers; root
	MethodCFSMove   = "ssi.cfs.Move"   // CFSMoveParams → nothing, when the node serves the disk; root
)

// KindCFS is the kind of its mounts, as mountinfo has it.
const KindCFS = "fuse.cfs"

// CFSStatus is what one node knows of it.
type CFSStatus struct {
	Mounts []CFSMount `json:"mounts"`
}

// CFSWarning describes how a mount currently differs from a local disk.
type CFSWarning struct {
	Problem string `json:"problem"`
	Advice  string `json:"advice"`
}

// CFSLoss describes writes that were acknowledged to a program, but may not have been stored.
type CFSLoss struct {
	Time  time.Time `json:"time"`
	File  string    `json:"file,omitempty"` // relative to the mount, if it is known
	Cause string    `json:"cause"`
}

// CFSMount is one file system, as the client of a node sees it. It counts since the role cfs was started.
type CFSMount struct {
	Name      string        `json:"name"` // the source in /proc/mounts
	Dir       string        `json:"dir"`
	Node      id.Node       `json:"node"`                // that serves it
	MovesTo   id.Node       `json:"moves_to,omitempty"`  // while its server moves
	Ready     bool          `json:"ready"`               // it can be mounted
	Error     string        `json:"error,omitempty"`     // why not, or why the server was not reached last
	DiskLost  bool          `json:"disk_lost,omitempty"` // by the server on this node, which is about to end
	Connected bool          `json:"connected"`
	Waiting   time.Duration `json:"waiting"` // the longest wait for the server now

	Requests     uint64    `json:"requests"` // of the kernel
	Hits         uint64    `json:"hits"`     // those answered without the server
	Messages     uint64    `json:"messages"`
	BytesRead    uint64    `json:"bytes_read"`
	BytesWritten uint64    `json:"bytes_written"`
	Revokes      uint64    `json:"revokes"`
	Evictions    uint64    `json:"evictions"`
	EventsLost   uint64    `json:"events_lost,omitempty"` // of other nodes, that watchers here may have missed
	Passed       uint64    `json:"passed,omitempty"`      // opens, through to the second mount or the disk
	Inodes       int       `json:"inodes"`
	Tokens       int       `json:"tokens"`
	Journal      int       `json:"journal"` // bytes that the disk of the server does not have yet
	Slowest      []CFSSlow `json:"slowest,omitempty"`

	Warning *CFSWarning `json:"warning,omitempty"`
	Loss    CFSLoss     `json:"loss,omitzero"` // the latest of this node's client or server

	Sessions []id.Node  `json:"sessions,omitempty"` // on the node that serves it: who has one
	Server   *CFSServer `json:"server,omitempty"`   // nil: it was not asked, or does not answer
}

// CFSSlow is an operation that took long.
type CFSSlow struct {
	Op   string        `json:"op"`
	Took time.Duration `json:"took"`
}

// CFSServer is what the server of a file system says.
type CFSServer struct {
	Recovering bool        `json:"recovering"` // it waits for the clients of the last one
	Inodes     int         `json:"inodes"`     // tokens, of all clients
	Orphans    int         `json:"orphans"`    // files without a name that are open
	Clients    []CFSClient `json:"clients"`
}

// CFSClient is a node that has a session with a server.
type CFSClient struct {
	Node         id.Node `json:"node"`
	Connected    bool    `json:"connected"`
	Tokens       int     `json:"tokens"`
	Locks        int     `json:"locks"`
	Requests     uint64  `json:"requests"`
	BytesRead    uint64  `json:"bytes_read"`
	BytesWritten uint64  `json:"bytes_written"`
}

// CFSWhoParams names a file.
type CFSWhoParams struct {
	Name string `json:"name"` // of the CFSMount
	Path []byte `json:"path"` // from its root; names need not be UTF-8
}

// CFSUsers is the nodes that have to do with a file.
type CFSUsers struct {
	Users []CFSUser `json:"users"`
}

// CFSUser is one of them.
type CFSUser struct {
	Node      id.Node   `json:"node"`
	Token     string    `json:"token"`
	Open      bool      `json:"open"`
	Writing   bool      `json:"writing"`
	Executing bool      `json:"executing"`
	Locks     []CFSLock `json:"locks,omitempty"`
}

// CFSLock is a lock of fcntl(2) or flock(2).
type CFSLock struct {
	Start uint64 `json:"start"`
	End   uint64 `json:"end"` // the last byte
	PID   uint32 `json:"pid"`
	Write bool   `json:"write"`
	Flock bool   `json:"flock"`
}

// CFSMoveParams has another node serve a disk.
type CFSMoveParams struct {
	Dir   string  `json:"dir"`
	Node  id.Node `json:"node"`
	Force bool    `json:"force,omitempty"` // its server, which is down, is switched off; of a mirror: is lost
}

// SharedDisk is how any node that reaches a disk mounts it.
type SharedDisk struct {
	UUID    string `json:"uuid"`    // of the file system
	Kind    string `json:"kind"`    // ext4, xfs …
	Options string `json:"options"` // as mountinfo has them, with commas between

	// Of one that a Storage fences: the number of the last tenure that a node has begun, and of the first
	// that may hold the disk. They are the same while its server does. Serial is the disk's own name, if it has one.
	Tenure uint32 `json:"tenure,omitempty"`
	Since  uint32 `json:"since,omitempty"`
	Serial string `json:"serial,omitempty"`
	// Claimants lists the nodes of the tenures from Since on, separated by spaces, while these are several. The list
	// may end early, and earlier releases drop it.
	Claimants string `json:"claimants,omitempty"`
}

// Reserved reports whether it is fenced so, and another node can take it over.
func (d SharedDisk) Reserved() bool { return d.Tenure != 0 }

// The kinds of Storage.
const (
	StorageShared   = "shared"   // a disk with persistent reservations
	StorageMirror   = "mirror"   // a disk in each of two nodes, joined by DRBD
	StorageExternal = "external" // a file system of other servers, which each node mounts
)

// Storage says where the data of a file system are, and who serves it when its server dies: a table [[storage]] of
// ssi.toml.
type Storage struct {
	Dir     string    `json:"dir"`
	Kind    string    `json:"kind"`
	Servers []id.Node `json:"servers"` // in the order in which they take it over
	// Devices is the disk of each server of a mirror; of a shared root, the disk as its first server names it.
	Devices []string `json:"devices,omitempty"`

	// Of a shared root whose servers log in by iSCSI, in place of Devices.
	Target     string   `json:"target,omitempty"`
	Portals    []string `json:"portals,omitempty"`
	LUN        int      `json:"lun,omitempty"`
	Initiators []string `json:"initiators,omitempty"` // one for each server

	// Of StorageExternal, as in fstab(5).
	Source  string `json:"source,omitempty"`
	Type    string `json:"type,omitempty"`
	Options string `json:"options,omitempty"`
}

// The steps of a DiskMove.
const (
	MoveAsked = "asked" // the server is to end, and to unmount the disk
	MoveFree  = "free"  // no node has it mounted
	MoveTaken = "taken" // the target may have
)

// DiskMove is a move of the server of a SharedDisk.
type DiskMove struct {
	From  id.Node `json:"from"`
	To    id.Node `json:"to"`
	Step  string  `json:"step,omitempty"`  // none: it has ended
	Stamp int32   `json:"stamp,omitempty"` // which the disk has, and no copy of it; 0: none
	Error string  `json:"error,omitempty"` // why it has failed
	Force bool    `json:"force,omitempty"` // the target may have a stale leg of a mirror
}

// MoveContinues is part of the error of MethodCFSMove if the move has begun, but takes longer than a call may.
const MoveContinues = "continues in the background"

// MoveResult reports whether a move of the disk to a node has ended, and its error if it has failed.
func (m MountInfo) MoveResult(to id.Node) (ended bool, err error) {
	switch {
	case m.Move.Step != "" && m.Move.To == to:
		return false, nil
	case m.Node == to && m.Move.Error == "":
		return true, nil
	}
	return true, fmt.Errorf("the move failed and the disk stays with node %d: %s", m.Node, m.Move.Error)
}

// Forces reports whether it is under way, with Force.
func (m DiskMove) Forces() bool { return m.Force && m.Step != "" }
