package sockdiag

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// From linux/unix_diag.h.
const (
	unixRequestSize, unixReplySize = 24, 16 // struct unix_diag_req, struct unix_diag_msg

	showName, showVFS, showPeer, showWaiting, showQueues, showUID = 0x01, 0x02, 0x04, 0x08, 0x10, 0x40

	attrName, attrVFS, attrPeer, attrWaiting, attrQueues, attrShutdown, attrUID = 0, 1, 2, 3, 4, 6, 7
)

// Unix describes a unix(7) socket.
type Unix struct {
	Type, State uint8
	Shutdown    uint8 // 1: receiving, 2: sending, 3: both
	Inode       uint32
	Peer        uint32 // the peer's inode; 0 if there is no peer, or it is closed or not yet accepted

	// Set by ListUnix.
	Name                  string // the bytes of sun_path; empty if the socket is unnamed
	UID                   uint32
	FileInode, FileDevice uint32 // of the socket's path

	// Set by FindUnix.
	Backlog uint32 // of a listening socket
}

// ListUnix calls each for every Unix socket in one of the states.
func ListUnix(states uint32, each func(Unix)) error {
	request := unixRequest(states, 0, showName|showVFS|showPeer|showUID)
	return query(unix.Socket, request, true, func(b []byte) { parseUnix(b, each) })
}

// FindUnix returns the Unix socket with an inode number, in the network namespace of open.
func FindUnix(open Opener, inode uint32) (found Unix, err error) {
	request := unixRequest(allStates, inode, showPeer|showQueues)
	err = query(open, request, false, func(b []byte) { parseUnix(b, func(s Unix) { found = s }) })
	return found, err
}

// WaitingUnix returns the inodes of the clients that a listener has not accepted, in order; 0 for a closed one. It
// fails if they do not fit in a page.
func WaitingUnix(listener uint32) (clients []uint32, err error) {
	err = query(unix.Socket, unixRequest(allStates, listener, showWaiting), false, func(b []byte) {
		for kind, value := range attributes(b[min(len(b), unixReplySize):]) {
			for at := 0; kind == attrWaiting && at+4 <= len(value); at += 4 {
				clients = append(clients, u32(value, at))
			}
		}
	})
	return clients, err
}

func unixRequest(states, inode, show uint32) []byte {
	b := make([]byte, unixRequestSize)
	b[0] = unix.AF_UNIX
	binary.NativeEndian.PutUint32(b[4:], states)
	binary.NativeEndian.PutUint32(b[8:], inode)
	binary.NativeEndian.PutUint32(b[12:], show)
	binary.NativeEndian.PutUint64(b[16:], noCookie)
	return b
}

// parseUnix calls found with the socket that a reply describes, unless the reply is too short.
func parseUnix(b []byte, found func(Unix)) {
	if len(b) < unixReplySize {
		return
	}
	s := Unix{Type: b[1], State: b[2], Inode: u32(b, 4)}
	for kind, value := range attributes(b[unixReplySize:]) {
		switch kind {
		case attrName:
			s.Name = string(value)
		case attrVFS:
			s.FileInode, s.FileDevice = u32(value, 0), u32(value, 4)
		case attrPeer:
			s.Peer = u32(value, 0)
		case attrQueues:
			s.Backlog = u32(value, 4)
		case attrUID:
			s.UID = u32(value, 0)
		case attrShutdown:
			if len(value) > 0 {
				s.Shutdown = value[0]
			}
		}
	}
	found(s)
}
