package rexec

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
)

// inheritedFile is a descriptor of a caller that may hold a lock.
type inheritedFile struct {
	sharedFile     // zero if only the kernel knows its locks
	number     int // in the caller
	fd         int // the duplicate in rexecd
	unlocked   bool
}

// lockCandidates returns the inheritable descriptors of a process that have a lock in the kernel, or whose locks ssi
// manages. It waits for no file system.
func lockCandidates(pid int) (files []inheritedFile) {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // the process has ended
	mountinfo := sync.OnceValue(func() string {
		text, _ := proc.File(pid, "mountinfo") // likewise
		return string(text)
	})
	for _, fd := range fds {
		var x unix.Statx_t
		err := unix.Statx(unix.AT_FDCWD, fmt.Sprintf("/proc/%d/fd/%d", pid, fd), unix.AT_STATX_DONT_SYNC,
			unix.STATX_TYPE, &x)
		kind := x.Mode & unix.S_IFMT
		if err != nil || kind == 0 || kind == unix.S_IFSOCK {
			continue
		}
		info, _ := proc.File(pid, "fdinfo/"+strconv.Itoa(fd))
		flags, err := strconv.ParseUint(string(proc.Field(info, "flags")), 8, 64)
		switch {
		case err != nil || flags&(unix.O_CLOEXEC|unix.O_PATH) != 0:
		case proc.Field(info, "lock") != nil:
			files = append(files, inheritedFile{number: fd})
		case kind == unix.S_IFREG && x.Dev_major == 0 && image.LockingDevices(mountinfo())[unix.Mkdev(0, x.Dev_minor)]:
			for _, m := range proc.Mounts(mountinfo()) {
				if m.Dev == fmt.Sprint("0:", x.Dev_minor) {
					shared := sharedFile{Kind: m.Kind, Source: m.Source}
					files = append(files, inheritedFile{sharedFile: shared, number: fd})
					break
				}
			}
		}
	}
	return files
}

// watchLocks serves ConnLocks. It keeps a caller's locked files open until the relay closes conn, and sends KindLocks
// at first and after each change. If there are no locks, it sends an empty list as KindClosed instead.
func (ch *callerHost) watchLocks(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var caller protocol.Session
	_, data, err := (&protocol.FrameReader{R: protocol.TimeoutConn{Conn: conn}}).Next()
	if err != nil || !wire.Decode(data, &caller) {
		return
	}
	pidfd, err := caller.Open()
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(pidfd) }()
	files, err := duplicateLocked(pidfd, int(caller.Caller))
	defer func() { closeFiles(files, func(inheritedFile) bool { return true }) }()
	if err != nil {
		return
	} else if !slices.ContainsFunc(files, func(f inheritedFile) bool { return !f.unlocked }) {
		_, _ = conn.Write(protocol.Frame(protocol.KindClosed, encodeLocks(nil)...))
		return
	}
	var told []byte
	defer func() {
		if told != nil && !ch.closing() {
			_, _ = conn.Write(protocol.Frame(protocol.KindError)) // distinguishes this end from a restart
		}
	}()
	for !ch.closing() {
		if locks, err := listLocks(caller, files); err == nil && !bytes.Equal(locks, told) {
			told = locks
			_, _ = conn.Write(protocol.Frame(protocol.KindLocks, locks...)) // the read fails too
		}
		_ = conn.SetReadDeadline(time.Now().Add(lockPoll))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		if h := ch.lookup(caller.Caller); h != nil && h.killsFirst() { // these must end before its parent continues
			if files = closeFiles(files, func(f inheritedFile) bool { return f.Alias == "" }); len(files) == 0 {
				return
			}
		}
	}
}

// killsFirst reports whether killCommandFirst protects the surrogate's locks.
func (h *hostedCaller) killsFirst() bool {
	_, placed := h.location()
	return placed
}

// closeFiles closes the files that match and returns the others.
func closeFiles(files []inheritedFile, match func(inheritedFile) bool) []inheritedFile {
	return slices.DeleteFunc(files, func(f inheritedFile) bool {
		if match(f) {
			_ = unix.Close(f.fd)
		}
		return match(f)
	})
}

// duplicateLocked duplicates the lockCandidates of a process. They must be closed, also after an error.
func duplicateLocked(pidfd, pid int) (files []inheritedFile, err error) {
	for _, f := range lockCandidates(pid) {
		if f.fd, err = unix.PidfdGetfd(pidfd, f.number, 0); errors.Is(err, unix.EPERM) { // ptrace_scope is 3
			continue
		} else if err != nil {
			return files, err
		}
		if f.Kind != "" {
			if locks, err := image.ManagedLocks(f.fd); err == nil && len(locks) == 0 {
				f.unlocked = true // it is closed after the answer, because that may wait for the server
			} else if f.Alias, err = sys.CFSAlias(f.fd); err != nil && !errors.Is(err, unix.ENOTTY) { // older daemon
				return append(files, f), err
			}
		}
		files = append(files, f)
	}
	return files, nil
}

// listLocks encodes the shared locks of a caller. It fails if one may have ended with the caller or its node's lease.
func listLocks(caller protocol.Session, files []inheritedFile) ([]byte, error) {
	var locks []callerLock
	for _, f := range files {
		if f.Alias == "" {
			continue
		}
		all, err := sys.CFSHeldLocks(f.fd)
		if err != nil && !errors.Is(err, unix.E2BIG) {
			return nil, err
		}
		// An exiting process loses its descriptors before its locks.
		if _, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", caller.Caller, f.number)); err != nil {
			return nil, err
		}
		for _, held := range all {
			if held.Own && len(locks) < maxCallerLocks {
				locks = append(locks, callerLock{held.CFSLock, f.sharedFile, held.PID})
			}
		}
	}
	return encodeLocks(locks), nil
}

// encodeLocks encodes as many locks as fit into a frame.
func encodeLocks(locks []callerLock) []byte {
	text, _ := json.Marshal(locks) // it has only numbers and strings
	if len(text) > protocol.MaxData {
		return encodeLocks(locks[:len(locks)-1])
	}
	return text
}
