package image

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/inject"
	"ssi/vproc/served"
)

// kindServed is that of a regular file that stays where it is open. Its Data a Keeper has told.
const kindServed = "served"

// Missing is the error of Prepare about files that the node before can serve: Snapshot.Serve.
type Missing struct {
	Inodes []uint32
	error
}

// Serve describes the open files of some inodes anew, as such that stay.
func (s *Snapshot) Serve(inodes []uint32) error {
	for _, f := range s.open {
		if f.Stream == 0 && f.Inode != 0 && slices.Contains(inodes, f.Inode) {
			if err := s.serve(f, false, errors.New("the target node does not have the file")); err != nil {
				return fmt.Errorf("%s: %w", f, err)
			}
		}
	}
	return nil
}

// serve describes a file by the Keeper; without one, why is the error.
func (s *Snapshot) serve(f *openFile, stream bool, why error) (err error) {
	if s.keeper == nil || s.InJob() || f.Passed || f.Flags&(unix.O_PATH|unix.O_DIRECT) != 0 {
		return why
	}
	f.Kind, f.Inode, f.Stream = kindServed, 0, 0
	f.Data, err = s.keeper.TakeFile(f.fd, stream)
	return err
}

// serveSeekable describes a file whose offset another process shares. The kernel does not pass lseek(2) to FUSE, so
// the file can be both served and seekable only if its offset does not decide where the data goes.
func (s *Snapshot) serveSeekable(f *openFile, sharer int) error {
	why := fmt.Errorf("the file offset is shared with process %d", sharer)
	if f.mode() != unix.O_WRONLY || f.Flags&unix.O_APPEND == 0 {
		return why
	}
	return s.serve(f, false, why)
}

// takeServed describes one that is served already, without a look at it: see package served.
func (s *Snapshot) takeServed(f *openFile) error {
	if err := sharedWith(s.others.sharer(f)); err != nil {
		return err
	}
	return s.serve(f, false, errors.New("the file is on another node"))
}

// finishServed has the process open the file in the directory that it has got for it, unless it is at home.
func finishServed(r *Restorer, f *File, _ *inject.Batch) error {
	flags, err := unix.FcntlInt(uintptr(r.steered[f]), unix.F_GETFL, 0)
	if err != nil || flags&unix.O_PATH == 0 {
		return err
	}
	fd, err := r.p.Main().Call("open the file", unix.SYS_OPENAT, f.first(), served.Name,
		f.Flags&(unix.O_ACCMODE|unix.O_APPEND|unix.O_NONBLOCK|unix.O_SYNC))
	if err != nil {
		return err
	}
	return r.settle(f, fd)
}

// justForked reports whether a process is a child that may be about to close what it has inherited.
func (s *Snapshot) justForked(pid int) bool {
	const young, tick = 300 * time.Millisecond, 10 * time.Millisecond
	const startField = 19 // after the name: proc_pid_stat(5)
	var now unix.Timespec
	stat, _ := proc.File(pid, "stat")
	fields := proc.StatFields(stat)
	if len(fields) <= startField || unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) != nil {
		return true // it has ended
	}
	start, _ := strconv.ParseInt(fields[startField], 10, 64) // the kernel has written it
	return fields[1] == strconv.Itoa(s.p.PID) && time.Duration(now.Nano())-time.Duration(start)*tick < young
}
