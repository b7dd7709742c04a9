package keeper

import (
	"time"

	"golang.org/x/sys/unix"
)

// HandOverMark is a file that the node role has while disks may move between nodes. Before PID 1 ends the role cfs it
// sends the node role SigHandOver, and waits for HandOverTime that this removes the file.
const (
	HandOverMark = RunDir + "/hand-over"
	SigHandOver  = unix.SIGUSR1
	HandOverTime = 20 * time.Second
)

// CFSSocket is where the role cfs listens. It is there on nodes that have that role, which lasts then.
const CFSSocket = RunDir + "/cfs.sock"

// IODSocket is the same for the role iod.
const IODSocket = RunDir + "/iod.sock"

// LastingRoles is the roles that run all the time while a node serves.
func LastingRoles() []string { return []string{"init", "node", "mount", "spawn", "rexecd"} }

// PassingRoles is the other roles that are processes of the system and not of a user. Nobody sees any of them in
// /proc, and what a program does to all processes does not reach them.
func PassingRoles() []string {
	return []string{"boot", "getty", "initctl", "world", "ssi-place", "bootfiles", "modprobe", "fstab", "relay", "pam",
		"cfs", "hook", "iod"}
}
