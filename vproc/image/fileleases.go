package image

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// A lease of F_SETLEASE on a CFS file is broken only by the opens of its own node. It therefore moves only with a
// whole job, and never while an open waits for it: that open would proceed when the original closes the file.

const errLease = "the file has a lease (F_SETLEASE)"

// heldLease is a lease as it was described.
type heldLease struct {
	fd    int    // a descriptor of this process
	state string // see leaseIn
}

// leaseIn returns the words that describe a lease in proc_pid_fdinfo(5), such as "BREAKING READ", and its file in the
// notation of proc_locks(5). A lease that is being broken shows the type to which it must change.
func leaseIn(info []byte) (state, file string) {
	for line := range strings.Lines(string(info)) {
		if w := strings.Fields(line); len(w) == 9 && w[0] == "lock:" && w[2] == "LEASE" {
			return w[3] + " " + w[4], w[6]
		}
	}
	return "", ""
}

// takeLease precedes the description of the file, which could open it and thereby break the lease.
func (s *Snapshot) takeLease(f *openFile) (err error) {
	state, file := leaseIn(f.info)
	switch {
	case state == "":
		return nil
	case s.keeper == nil || f.Owner == nil:
		return errors.New(errLease)
	case !s.cfs[f.stat.Dev] || f.stat.Nlink == 0 || strings.HasSuffix(f.link, removedSuffix):
		return errors.New(errLease + ", and has no name on CFS")
	case !s.InJob():
		return errors.New(errLease + ", which the processes that stay would no longer break; use `migrate -j`")
	}
	if pid := s.others.sharer(f); pid != 0 {
		return fmt.Errorf("%s, and process %d shares it", errLease, pid)
	}
	held := heldLease{state: state}
	if held.fd, err = s.copyOf(f); err != nil {
		return err
	}
	s.held, s.fileLeases = append(s.held, held.fd), append(s.fileLeases, held)
	if err := held.check(); err != nil {
		return err
	}
	f.Lease = &Lease{Write: state == "ACTIVE WRITE" || state == "BREAKING READ",
		Downgrading: state == "BREAKING READ", Ending: state == "BREAKING UNLCK"}
	if f.Lease.Ending { // the process is not signalled again
		err = tryOpen(f.own, unix.O_RDONLY)
		if f.Lease.Write = errors.Is(err, unix.EWOULDBLOCK); err != nil && !f.Lease.Write {
			return fmt.Errorf("find the type of its lease: %w", err)
		}
	}
	if f.Lease.Write && (len(f.Locks) > 0 || s.isMapped(file)) { // these need a second open file
		return errors.New(errLease + " for writing, and is also locked or mapped")
	}
	return nil
}

// tryOpen opens the file of a descriptor and closes it. This begins to break the leases that are in the way.
func tryOpen(fd, mode int) error {
	other, err := sys.OpenAgain(fd, mode|unix.O_NONBLOCK)
	if err != nil {
		return err
	}
	return unix.Close(other)
}

// isMapped reports whether a member of the job has mapped a file of leaseIn.
func (s *Snapshot) isMapped(file string) bool {
	same := func(a area) bool { return strings.Replace(a.file, " ", ":", 1) == file }
	return slices.ContainsFunc(s.areas, same) || s.set != nil && slices.ContainsFunc(s.set.members,
		func(p *inject.Process) bool { return slices.ContainsFunc(parseAreas(string(p.Maps)), same) })
}

// CheckLeases fails with socket.ErrBusy if a lease has changed since Take, or if an open waits for it. A migration
// must call it when the target is ready.
func (s *Snapshot) CheckLeases() (err error) {
	for _, l := range s.fileLeases {
		err = cmp.Or(err, l.check())
	}
	return err
}

func (l heldLease) check() error {
	_, err1 := unix.FcntlInt(uintptr(l.fd), unix.F_GETLEASE, 0) // ends a lease whose time to break is over
	t, err2 := tableOf(os.Getpid())
	defer t.close()
	f, err3 := t.lookAt(l.fd)
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	state, file := leaseIn(f.info)
	if state != l.state {
		return fmt.Errorf("its lease (F_SETLEASE) is being broken; %w", socket.ErrBusy)
	} else if strings.HasPrefix(state, "ACTIVE") {
		return nil
	}
	locks, err := kernelLocks()
	if err == nil && hasBreaker(locks, file) {
		return fmt.Errorf("another process waits for its lease (F_SETLEASE); %w", socket.ErrBusy)
	}
	return err
}

// hasBreaker reports whether proc_locks(5) lists a request that waits for a lease on a file.
func hasBreaker(locks, file string) bool {
	onFile := false
	for line := range strings.Lines(locks) {
		if w := strings.Fields(line); len(w) < 2 || w[1] != "->" {
			onFile = len(w) == 8 && w[1] == "LEASE" && w[5] == file
		} else if onFile {
			return true
		}
	}
	return false
}

func (l *Lease) kind() int {
	if l.Write {
		return unix.F_WRLCK
	}
	return unix.F_RDLCK
}

// hasWriteLease reports whether the process must be the only one that has an inode open.
func (p *Process) hasWriteLease(n uint32) bool {
	return slices.ContainsFunc(p.Files, func(f *File) bool { return f.Inode == n && f.Lease.GetWrite() })
}

// tryLeases checks that a process that is restored after the commit can have its leases, and opens their files.
func (r *Restorer) tryLeases() error {
	for _, f := range r.Files {
		if f.Lease == nil {
			continue
		}
		fd, err := reopenFile(r, f)
		for _, kind := range []int{f.Lease.kind(), unix.F_UNLCK} {
			if err == nil {
				_, err = unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, kind)
			}
		}
		if err != nil {
			return f.leaseError(err)
		}
		r.mapped[f] = fd
	}
	return nil
}

func (f *File) leaseError(err error) error {
	if errors.Is(err, unix.EAGAIN) {
		err = errors.New("another process on this node has the file open")
	}
	return fmt.Errorf("take the lease of descriptor %d: %w", f.first(), err)
}

// takeLeases is for a process that has its descriptors, which the signals name, and the rights of root.
func (r *Restorer) takeLeases() error {
	var b inject.Batch
	calls := map[*File]*inject.Call{}
	for _, f := range r.Files {
		if f.Lease == nil {
			continue
		} else if f.Inode == 0 || f.Owner == nil {
			return fmt.Errorf("%w: a lease has no file or owner", ErrDamaged)
		}
		owner := f.Owner.Pid
		if f.Lease.Ending || f.Lease.Downgrading { // it has had the signal
			owner = 0
		} else if f.Owner.Kind == sys.OwnerThread { // askSIGIO follows when the thread exists
			owner = int32(r.p.PID)
		}
		b.Call("set the signal of a lease", unix.SYS_FCNTL, f.first(), unix.F_SETSIG, f.Owner.Signal)
		calls[f] = b.Try(unix.SYS_FCNTL, f.first(), unix.F_SETLEASE, f.Lease.kind())
		b.Call("set the owner of a lease", unix.SYS_FCNTL, f.first(), unix.F_SETOWN, owner)
	}
	if len(calls) == 0 {
		return nil
	} else if err := r.p.Main().Run(&b); err != nil {
		return err
	}
	for f, call := range calls {
		err := call.Err()
		if err == nil {
			err = r.breakAgain(f)
		}
		if err != nil && r.spool == nil && !r.repeats { // the original can still continue
			return f.leaseError(err)
		}
		r.lostLeases[f] = err != nil
	}
	return nil
}

// breakAgain restores a lease that was being broken. Its time starts again.
func (r *Restorer) breakAgain(f *File) error {
	if !f.Lease.Ending && !f.Lease.Downgrading {
		return nil
	}
	mode := unix.O_RDONLY
	if f.Lease.Ending {
		mode = unix.O_WRONLY
	}
	if err := tryOpen(r.found[f.Inode-1], mode); !errors.Is(err, unix.EWOULDBLOCK) {
		return err
	}
	return nil
}

// reportLostLease sends the signal of a broken lease if the file was opened between tryLeases and takeLeases.
func (r *Restorer) reportLostLease(f *File, b *inject.Batch) {
	if !r.lostLeases[f] || f.Lease.Ending || f.Owner.Pid == 0 {
		return
	}
	const pollMsg = 3 // POLL_MSG
	signal := cmp.Or(f.Owner.Signal, int32(unix.SIGIO))
	if f.Owner.Kind != sys.OwnerThread && int(f.Owner.Pid) != r.p.PID { // only the kernel could give it the details
		b.Try(unix.SYS_KILL, f.Owner.Pid, signal)
		return
	}
	info := [32]int32{0: signal, 2: pollMsg, 4: unix.POLLIN, 6: int32(f.first())} // siginfo_t
	b.Try(unix.SYS_RT_SIGQUEUEINFO, r.p.PID, signal, inject.Bytes(info))
}
