package core

import (
	"go.etcd.io/raft/v3/raftpb"

	"ssi/internal/id"
)

// Founded is the snapshot that the log of a new cluster begins with, in place of Config.Bootstrap, if its app is not
// empty. It has no members, and FirstRaftID of self as its only voter.
func Founded(self id.Node, app Machine) (*raftpb.Snapshot, error) {
	rep, raftID := newReplica(app), FirstRaftID(self)
	rep.index, rep.term = 1, 1
	rep.conf = raftpb.EnsureConfState(&raftpb.ConfState{Voters: []uint64{raftID}})
	rep.gens[self] = generation{last: raftID >> 16}
	return rep.snapshotAt()
}
