package image

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// Values of a pidfd are a PID, and what its process is to the one that has it; of pidfdOfChild then the real and the
// saved user of that. A pidfdOfEnded has File.Special, because programs compare the inodes of pidfds.
const (
	kindPidfd = "pidfd"

	pidfdOfEnded = 0
	pidfdOfOwn   = 1 // the process itself, a thread of it, a member of its job, or a child that is a zombie
	pidfdOfChild = 2
	pidfdOfOther = 3

	pidfdThread = unix.O_EXCL // PIDFD_THREAD
	// farPidfds is where package remote has the FIFOs that stand for pidfds of processes on other nodes.
	farPidfds = keeper.RunDir + "/remote/pidfds/"
)

func isPidfd(f *openFile) bool {
	return proc.Field(f.info, "Pid") != nil && !strings.HasPrefix(f.link, "/") ||
		isPipe(f) && strings.HasPrefix(f.link, farPidfds)
}

// process is the PID that a pidfd means, or 0 if that has ended.
func (f *openFile) process() (pid int, err error) {
	if sys.Events(f.own, unix.POLLIN) != 0 && isPipe(f) {
		return 0, nil
	}
	name, far := strings.CutPrefix(f.link, farPidfds)
	if !far {
		if pid, err = strconv.Atoi(string(proc.Field(f.info, "Pid"))); err == nil && pid == 0 {
			err = errors.New("the pidfd refers to a process outside this PID namespace")
		}
		return max(pid, 0), err
	}
	var state byte
	var user, thread uint32
	if _, err := fmt.Sscanf(name, "%c%x.%x.%x", &state, &user, &pid, &thread); err != nil {
		return 0, fmt.Errorf("parse the name of the pidfd: %w", err)
	}
	if f.Flags &= unix.O_NONBLOCK; thread != 0 {
		f.Flags |= pidfdThread
	}
	return pid, nil
}

func describePidfd(s *Snapshot, f *openFile) error {
	pid, err := f.process()
	if err != nil {
		return err
	}
	f.Locks = nil // by which package remote knows that somebody has it
	of, child := uint64(pidfdOfOther), slices.IndexFunc(s.Children, func(c *Child) bool { return int(c.Pid) == pid })
	switch {
	case s.p.Thread(pid) != nil, child >= 0 && s.Children[child].Status != nil:
		of = pidfdOfOwn
	case child >= 0 && !isPipe(f):
		of = pidfdOfChild
	case pid == 0, sys.Events(f.own, unix.POLLIN) != 0:
		of, f.Special = pidfdOfEnded, &Inode{Device: f.stat.Dev, Number: f.stat.Ino}
	case s.keeper == nil:
		return fmt.Errorf("a pidfd of another process, %d, cannot be saved", pid)
	case id.PID(pid).Home() == 0:
		return fmt.Errorf("it is a pidfd of process %d, which is visible only on this node", pid)
	case !isPipe(f) && !f.caught() && s.InJob() && s.set.Has(pid): // the target creates the tasks of all members first
		of = pidfdOfOwn
	case !isPipe(f) && !f.caught():
		return fmt.Errorf("it is a pidfd of process %d, and could not send signals from another node", pid)
	}
	if f.Values = []uint64{uint64(pid), of}; of != pidfdOfChild {
		return nil
	}
	var user, saved uint64
	status, _ := proc.File(pid, "status")
	if _, err := fmt.Sscan(string(proc.Field(status, "Uid")), &user, new(uint64), &saved); err != nil {
		return fmt.Errorf("its child %d has just exited; %w", pid, socket.ErrBusy)
	}
	f.Values = append(f.Values, user, saved)
	return nil
}

// Signalled is a child that stays behind, and of which its parent has a pidfd. A signal by that does not pass the
// gate, so what stands for the child must take it from those users who may signal the child, and pass it on.
type Signalled struct {
	PID         int32
	User, Saved uint32
}

// Signalled is those of the process.
func (p *Process) Signalled() (children []Signalled) {
	for _, f := range p.Files {
		if v := f.Values; f.Kind == kindPidfd && len(v) >= 4 && !slices.Contains(p.Members, int32(v[0])) {
			children = append(children, Signalled{int32(v[0]), uint32(v[2]), uint32(v[3])})
		}
	}
	return children
}

// caught reports whether the gate hears of signals by all descriptors of a file.
func (f *File) caught() bool {
	return f.first() >= call.FirstFile && slices.Max(slices.Collect(maps.Keys(f.Descriptors))) < call.EndFile
}

// checkPidfds fails if a signal by one would end at the mirror of a child (see Signalled), or if the process might not
// be let ask the gate.
func (r *Restorer) checkPidfds() error {
	for _, f := range r.Files {
		if f.Kind != kindPidfd || len(f.Values) < 2 {
			continue
		}
		if f.Values[1] == pidfdOfOther && r.filtered() {
			return fmt.Errorf("descriptor %d is a pidfd of process %d, and its holder has a seccomp filter",
				f.first(), f.Values[0])
		} else if f.Values[1] != pidfdOfChild || slices.Contains(r.Members, int32(f.Values[0])) {
			continue
		}
		if exe, _ := os.Readlink(pathOf(int(f.Values[0]), "exe")); strings.HasPrefix(exe, "/memfd:"+proc.StandIn+" ") {
			return fmt.Errorf("descriptor %d is a pidfd of its child %d, and could not send signals from this node",
				f.first(), f.Values[0])
		}
	}
	return nil
}

// reopenPidfd makes one of a thread that has ended. It stays unless finishPidfd finds the process.
func reopenPidfd(r *Restorer, f *File) (int, error) {
	if f.Special == nil {
		return r.endedPidfd()
	}
	fd, err := r.replacement(f.Special.Device, f.Special.Number, r.endedPidfd)
	if err != nil {
		return -1, err
	}
	if again, err := r.openAgain(fd, unix.O_RDWR); err == nil { // it needs its own O_NONBLOCK
		return again, nil
	}
	return fd, nil
}

func (r *Restorer) endedPidfd() (int, error) { return r.endThread(func(int) error { return nil }) }

// endThread calls last on a thread, and returns its pidfd when it has ended.
func (r *Restorer) endThread(last func(tid int) error) (fd int, err error) {
	if err := sys.OnThread(func() error {
		if fd, err = r.keep(unix.PidfdOpen(unix.Gettid(), pidfdThread)); err != nil {
			return err
		}
		return last(unix.Gettid())
	}); err != nil {
		return -1, err
	}
	for ended := []unix.PollFd{{Fd: int32(fd)}}; ; { // POLLHUP
		if _, err := unix.Poll(ended, int(stopTime.Milliseconds())); !errors.Is(err, unix.EINTR) {
			return fd, err
		}
	}
}

// finishPidfd has the process open it. For others than its own it asks the gate, which knows where they live.
func finishPidfd(r *Restorer, f *File, _ *inject.Batch) error {
	open := r.p.Main().Call
	switch f.Values[1] {
	case pidfdOfEnded:
		return nil
	case pidfdOfOther:
		open = r.p.Main().Filtered
	}
	fd, err := open("pidfd_open", unix.SYS_PIDFD_OPEN, f.Values[0], f.Flags&(unix.O_NONBLOCK|pidfdThread))
	if errors.Is(err, unix.ESRCH) {
		return nil
	} else if err != nil {
		return err
	}
	return r.settle(f, fd)
}
