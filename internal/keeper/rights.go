package keeper

import (
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// storeUID is the user who is charged for stored descriptors. The kernel counts descriptors in flight by the sender's
// real UID, and refuses more to a process whose user has more than its RLIMIT_NOFILE (too_many_unix_fds in
// net/unix/af_unix.c). A process with this UID could signal a daemon during sendRights, so it lies above the ranges
// that shadow, systemd and SSSD allocate, and is not the 4294967294 of NFS.
const storeUID = 4294967000

// sendRights queues descriptors on a socket, in messages of up to MaxSet.
func sendRights(socket int, fds ...int) error {
	for some := range slices.Chunk(fds, MaxSet) {
		if err := sendMessage(socket, nil, some); err != nil {
			return err
		}
	}
	return nil
}

// sendMessage queues one message on a socket. It starts with a zero byte, so that it is never empty.
func sendMessage(socket int, data []byte, fds []int) error {
	data = append([]byte{0}, data...)
	if len(fds) == 0 {
		return unix.Send(socket, data, 0)
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// setresuid(2) also resets the file system UID. It fails in a user namespace that lacks storeUID.
	fsuid, _ := unix.SetfsuidRetUid(-1)
	if fsuid == 0 && unix.Getuid() == 0 && unix.Geteuid() == 0 && setRealUID(storeUID) {
		defer setRealUID(0) // always permitted, because that is the effective UID
	}
	return unix.Sendmsg(socket, data, unix.UnixRights(fds...), nil, 0)
}

// setRealUID changes the real UID of this thread only.
func setRealUID(uid uint64) bool {
	const unchanged = 1<<32 - 1
	call := sys.Call{Nr: unix.SYS_SETRESUID, Args: [6]uint64{uid, unchanged, unchanged}}
	return sys.Make(&call) == nil && call.Ret == 0
}
