package protocol

import (
	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
)

// IdentityOf returns the process identity that a remote command would take over from pid. It returns the zero value
// unless the PID, process group and session are all cluster PIDs.
func IdentityOf(pid int32, own *proc.Relatives) (p proc.Place) {
	if !IsClusterPID(pid) || !IsClusterPID(own.Group) || !IsClusterPID(own.Session) {
		return proc.Place{}
	}
	p = proc.Place{PID: pid, Parent: own.Parent, Group: own.Group, Session: own.Session}
	group, err1 := unix.Getpgid(int(own.Parent))
	session, err2 := unix.Getsid(int(own.Parent))
	if err1 != nil || err2 != nil || !IsClusterPID(own.Parent) {
		p.Parent = 1
	} else {
		p.ParentGroup, p.ParentSession = int32(group), int32(session)
	}
	if p.GroupParent = own.Parent; own.Group != pid {
		leader, _ := proc.RelativesOf(own.Group)
		p.GroupParent = leader.Parent
	}
	return p
}

// IsClusterPID reports whether pid is in some node's PID range.
func IsClusterPID(pid int32) bool { return pid > 0 && id.PID(pid).Home() != 0 }
