package devshm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/ipc/dsm"
)

// This daemon does not see the mmap(2) calls of services and of programs under localview, and so cannot keep their
// mappings coherent. A file is therefore either open in such an unsupervised process or mapped by other nodes, never
// both: whichever comes second fails.

// maxGuarded is the maximum number of opens that wait for a file to return to this node. Further ones fail at once.
const maxGuarded = 256

// supervised reports whether this daemon learns of the mappings that a thread makes of files in /dev/shm.
func (s *Server) supervised(tid int) bool {
	if dsm.ActsForDaemon(tid) {
		return true
	}
	status, _ := proc.File(tid, "status") // both are empty if the thread has ended
	mountinfo, _ := proc.File(tid, "mountinfo")
	mounts, device := proc.Mounts(string(mountinfo)), fmt.Sprintf("%d:%d", unix.Major(s.device), unix.Minor(s.device))
	// Services have the kernel's /proc, with nothing mounted over it.
	plainProc := func(m proc.Mount) bool {
		return m.Dir == "/proc" && m.Kind == "proc" &&
			!slices.ContainsFunc(mounts, func(top proc.Mount) bool { return top.Parent == m.ID && top.Dir == m.Dir })
	}
	return slices.ContainsFunc(mounts, func(m proc.Mount) bool { return m.Dev == device }) &&
		!slices.ContainsFunc(mounts, plainProc) && string(bytes.TrimSpace(proc.Field(status, "Seccomp"))) == "2"
}

// openGuard creates the fanotify(7) group that intercepts opens of the tmpfs files.
func (s *Server) openGuard() {
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK|unix.FAN_REPORT_TID|
		unix.FAN_UNLIMITED_MARKS|unix.FAN_UNLIMITED_QUEUE, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_LARGEFILE)
	if s.noGuard = err; err == nil {
		s.guard = os.NewFile(uintptr(fd), "fanotify")
	}
}

// markGuarded starts (FAN_MARK_ADD) or stops (FAN_MARK_REMOVE) intercepting the opens of a file.
func (s *Server) markGuarded(file *os.File, action uint) {
	err := s.noGuard
	if err == nil {
		err = sys.Control(s.guard, func(group int) error {
			return unix.FanotifyMark(group, action, unix.FAN_OPEN_PERM, int(file.Fd()), "")
		})
	}
	if err != nil && action == unix.FAN_MARK_ADD {
		s.host.Log.Warn("services can open a file of /dev/shm while other nodes map it, and would see wrong data",
			"op", "fanotify", "err", err)
	}
}

// checkOpeners fails with EBUSY if an unsupervised process has a file open. seen is its identity in this mount.
func (s *Server) checkOpeners(file *os.File, seen sys.FileID) error {
	own := identify(pathOf(int(file.Fd())))
	for pid, fd := range descriptorsOf(own, seen) {
		if s.supervised(pid) {
			continue
		}
		// A process that ends meanwhile looks unsupervised, but no longer has the descriptor.
		if is := identify(descriptorLink(pid, fd)); is == own || is == seen {
			s.host.Log.Warn("other nodes cannot map a file of /dev/shm that a service or localview has open",
				"op", "devshm", "inode", seen.Inode, "pid", pid)
			return fmt.Errorf("process %d has it open outside the process space: %w", pid, unix.EBUSY)
		}
	}
	return nil
}

// descriptorsOf yields the PID and number of each descriptor that another process has for one of the files.
func descriptorsOf(files ...sys.FileID) iter.Seq2[int, int32] {
	return func(yield func(int, int32) bool) {
		for _, pid := range proc.Others() {
			fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // none if the process has ended
			for _, fd := range fds {
				if slices.Contains(files, identify(descriptorLink(pid, int32(fd)))) && !yield(pid, int32(fd)) {
					return
				}
			}
		}
	}
}

// identify returns the file that a link of /proc leads to, or the zero value. No server is asked.
func identify(link string) sys.FileID {
	var st unix.Statx_t
	_ = unix.Statx(unix.AT_FDCWD, link, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st)
	return sys.FileID{Device: unix.Mkdev(st.Dev_major, st.Dev_minor), Inode: st.Ino}
}

// awaitUnshared reports whether other nodes have stopped using a file within dsm.ReturnTime.
func (s *Server) awaitUnshared(ctx context.Context, node uint64, tid int) bool {
	ctx, cancel := context.WithTimeout(ctx, dsm.ReturnTime)
	defer cancel()
	for range retry.Until(ctx, 10*time.Millisecond, 100*time.Millisecond) {
		if !s.isShared(node) {
			return true
		}
	}
	s.host.Log.Warn("a service or localview cannot open a file of /dev/shm that other nodes map", "op", "open",
		"inode", s.inode(node), "tid", tid)
	return false
}

func (s *Server) isShared(node uint64) bool {
	s.sharing.RLock()
	defer s.sharing.RUnlock()
	return s.shared[s.keyOf(node).Name] != nil
}

// serveGuard answers intercepted opens until ctx ends. It takes no lock: the opens of this daemon wait for it too.
func (s *Server) serveGuard(ctx context.Context) {
	if s.guard == nil {
		return
	}
	defer context.AfterFunc(ctx, func() { _ = s.guard.Close() })()
	var waiting errgroup.Group
	waiting.SetLimit(maxGuarded)
	defer func() { _ = waiting.Wait() }() // always nil
	for {
		var e unix.FanotifyEventMetadata
		if err := binary.Read(s.guard, binary.NativeEndian, &e); errors.Is(err, os.ErrClosed) {
			return
		} else if err != nil { // the kernel had no descriptor for the event, and has denied the open
			continue
		}
		if s.supervised(int(e.Pid)) {
			s.answerGuard(e.Fd, true)
		} else if !waiting.TryGo(func() error {
			s.answerGuard(e.Fd, s.admitUnsupervised(ctx, int(e.Fd), int(e.Pid)))
			return nil
		}) {
			s.answerGuard(e.Fd, false)
		}
	}
}

// admitUnsupervised reports whether an unsupervised thread may open the file of a descriptor.
func (s *Server) admitUnsupervised(ctx context.Context, fd, tid int) bool {
	node, err := nodeOf(fd)
	if err != nil {
		return false
	}
	done, err := s.departures.admit(ctx, func() {}, subject{node: node})
	if err != nil {
		return false
	}
	defer done()
	return s.awaitUnshared(ctx, node, tid)
}

func (s *Server) answerGuard(fd int32, allow bool) {
	response := unix.FanotifyResponse{Fd: fd, Response: unix.FAN_DENY}
	if allow {
		response.Response = unix.FAN_ALLOW
	}
	_ = binary.Write(s.guard, binary.NativeEndian, response) // fails if the caller was killed
	_ = unix.Close(int(fd))
}
