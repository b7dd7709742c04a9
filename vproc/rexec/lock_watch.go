package rexec

import (
	"bytes"
	"context"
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

	"ssi/internal/id"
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
	fd         int // the duplicate in rexecd; -1 once it is pinned
	unlocked   bool
}

// uncopyable reports whether the file has a lock that no other node can reserve.
func (f inheritedFile) uncopyable() bool { return f.Alias == "" && !f.unlocked }

var errTooManyLocks = errors.New("too many locks to copy")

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
// at first and after each change. If there are no locks, it sends an empty list as KindClosed instead, and
// if there are too many, KindError with one byte. A byte from the relay reports the exit of the command.
func (ch *callerHost) watchLocks(node id.Node, conn net.Conn) {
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
	closeFiles := sync.OnceFunc(func() {
		for _, f := range files {
			_ = unix.Close(f.fd)
		}
	})
	defer closeFiles()
	if err != nil {
		return
	} else if !slices.ContainsFunc(files, func(f inheritedFile) bool { return !f.unlocked }) {
		_, _ = conn.Write(protocol.Frame(protocol.KindClosed, encodeLocks(nil)...))
		return
	}
	var pinned []*os.File
	for i, f := range files {
		if f.uncopyable() {
			pinned, files[i].fd = append(pinned, os.NewFile(uintptr(f.fd), "pinned lock")), -1
		}
	}
	if len(pinned) > 0 && ch.pins.add(node, caller, pinned) != nil {
		return
	}
	defer context.AfterFunc(ch.ctx, func() { _ = conn.Close() })()
	told, exited := reportLocks(conn, caller, files)
	if exited {
		ch.pins.release(caller.Inode, &caller.Token)
	}
	if closeFiles(); told && !ch.closing() {
		_, _ = conn.Write(protocol.Frame(protocol.KindError)) // distinguishes this end from a restart
	}
}

// reportLocks sends the locks of a caller until the relay ends the watch.
func reportLocks(conn net.Conn, caller protocol.Session, files []inheritedFile) (told, exited bool) {
	for last := []byte(nil); ; {
		locks, err := listLocks(caller, files)
		if errors.Is(err, errTooManyLocks) && last == nil {
			_, _ = conn.Write(protocol.Frame(protocol.KindError, 1))
			return false, false
		} else if err == nil && !bytes.Equal(locks, last) {
			last = locks
			_, _ = conn.Write(protocol.Frame(protocol.KindLocks, locks...)) // the read fails too
		}
		var next time.Time
		if slices.ContainsFunc(files, func(f inheritedFile) bool { return f.Alias != "" }) {
			next = time.Now().Add(lockPoll)
		}
		_ = conn.SetReadDeadline(next)
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			return last != nil, err == nil
		}
	}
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

// listLocks encodes the locks of a caller. It fails if one may have ended with the caller or its node's lease.
func listLocks(caller protocol.Session, files []inheritedFile) ([]byte, error) {
	var locks []callerLock
	if slices.ContainsFunc(files, inheritedFile.uncopyable) {
		locks = append(locks, callerLock{})
	}
	for _, f := range files {
		if f.Alias == "" {
			continue
		}
		all, err := sys.CFSHeldLocks(f.fd)
		if errors.Is(err, unix.E2BIG) {
			return nil, errTooManyLocks
		} else if err != nil {
			return nil, err
		}
		// An exiting process loses its descriptors before its locks.
		if _, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", caller.Caller, f.number)); err != nil {
			return nil, err
		}
		for _, held := range all {
			if held.Own {
				locks = append(locks, callerLock{held.CFSLock, f.sharedFile, held.PID})
			}
		}
	}
	text := encodeLocks(locks)
	if len(locks) > maxCallerLocks || len(text) > protocol.MaxData {
		return nil, errTooManyLocks
	}
	return text, nil
}

func encodeLocks(locks []callerLock) []byte {
	text, _ := json.Marshal(locks) // it has only numbers and strings
	return text
}
