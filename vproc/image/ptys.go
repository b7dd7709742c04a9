package image

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// A pseudoterminal migrates with a job that has its master, such as a server of tmux. The first member's image
// describes all of them. Values of their files is the number in /dev/pts.
const (
	kindMaster = "pty master"
	kindSlave  = "pty slave"
	// kindHungUp is a terminal that has been hung up, such as the input of a job whose user has logged out.
	kindHungUp = "hung-up terminal"
)

const ptmxMajor, ptmxMinor, ptsMajor = 5, 2, 136

// ownPty is a Pty on the source.
type ownPty struct {
	*Pty
	devpts uint64 // the device of its file system
}

func isMaster(st *unix.Stat_t) bool {
	return st.Mode&unix.S_IFMT == unix.S_IFCHR && st.Rdev == unix.Mkdev(ptmxMajor, ptmxMinor)
}

// takePtys describes the pseudoterminals of a job, if this is its first member.
func (s *Snapshot) takePtys() error {
	if !s.InJob() || s.set.ptys != nil {
		return nil
	}
	s.set.ptys = map[uint32]ownPty{}
	for _, f := range s.set.files {
		if !strings.HasPrefix(f.link, "/dev/") || !strings.HasSuffix(f.link, "/ptmx") {
			continue
		}
		master, err := f.of.File(f.fd)
		if err == nil {
			err = s.takePty(master)
			_ = unix.Close(master)
		}
		if err != nil {
			return fmt.Errorf("descriptor %d of process %d (%s): %w", f.fd, f.pid, f.link, err)
		}
	}
	return nil
}

func (s *Snapshot) takePty(master int) error {
	number, err := unix.IoctlGetUint32(master, unix.TIOCGPTN)
	if err != nil {
		return err
	}
	slave, err := sys.OpenPtySlave(master, unix.O_RDWR|unix.O_NONBLOCK)
	if err != nil {
		return fmt.Errorf("open its slave: %w", err)
	}
	defer func() { _ = unix.Close(slave) }()
	var st unix.Stat_t
	if err := unix.Fstat(slave, &st); err != nil {
		return err
	}
	if known, is := s.set.ptys[number]; is && known.devpts != st.Dev {
		return fmt.Errorf("the job has two terminals with the name pts/%d", number)
	} else if is {
		return nil
	}
	for _, h := range s.others.holders(fmt.Sprint("/dev/pts/", number), st.Ino) {
		var other unix.Stat_t
		if unix.Stat(h.path(), &other) == nil && other.Dev == st.Dev {
			return sharedWith(h.pid)
		}
	}
	p := &Pty{Number: number, User: st.Uid, Group: st.Gid, Mode: st.Mode & 0o7777}
	if session, err := unix.IoctlGetInt(master, unix.TIOCGSID); err == nil { // or no session has it
		foreground, _ := unix.IoctlGetInt(master, unix.TIOCGPGRP)
		if p.Session, p.Foreground = int32(session), int32(foreground); !s.set.Has(session) {
			return fmt.Errorf("the terminal controls session %d, which is not in the job", session)
		}
	}
	s.set.ptys[number], s.Ptys = ownPty{p, st.Dev}, append(s.Ptys, p)
	return p.takeState(master, slave)
}

// takeJobTerminal describes a file of a job if it is a terminal.
func (s *Snapshot) takeJobTerminal(f *openFile) (is bool, err error) {
	if !s.InJob() || f.stat.Mode&unix.S_IFMT != unix.S_IFCHR || isDevice(f) {
		return false, nil
	}
	if isMaster(&f.stat) {
		number, err := unix.IoctlGetUint32(f.own, unix.TIOCGPTN)
		if f.Kind, f.Values = kindMaster, []uint64{uint64(number)}; s.set.ptys[number].Pty == nil {
			return true, cmp.Or(err, errors.New("the terminal has just been passed to the job"))
		}
		return true, cmp.Or(err, sharedWith(s.others.sharer(f)))
	}
	device, err := unix.IoctlGetUint32(f.own, unix.TIOCGDEV)
	if errors.Is(err, unix.EIO) && sys.Events(f.own, 0)&unix.POLLHUP != 0 {
		f.Kind = kindHungUp
		return true, nil
	} else if err != nil {
		return false, nil //nolint:nilerr // it is no terminal
	}
	own, _ := proc.RelativesOf(int32(s.p.PID)) // it is frozen
	number := unix.Minor(uint64(device))
	p := s.set.ptys[number]
	viaTTY := f.stat.Rdev != uint64(device) // it was opened as /dev/tty
	if unix.Major(uint64(device)) != ptsMajor || p.Pty == nil || viaTTY && p.Session != own.Session ||
		!viaTTY && p.devpts != f.stat.Dev {
		if s.savesJob() { // it may be a standard stream
			return false, nil
		}
		return true, errors.New("the terminal belongs to a login or to another job")
	}
	f.Kind, f.Values = kindSlave, []uint64{uint64(number)}
	return true, nil
}

func reopenMaster(r *Restorer, f *File) (int, error) {
	fd, err := r.common(CommonKey{Pty: true, Number: uint32(f.Values[0])})
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFL, int(f.Flags)&^unix.O_ASYNC) // see askSIGIO
	}
	return fd, err
}

func reopenSlave(r *Restorer, f *File) (int, error) {
	master, err := r.common(CommonKey{Pty: true, Number: uint32(f.Values[0])})
	if err != nil {
		return -1, err
	}
	return r.keep(sys.OpenPtySlave(master, int(f.Flags)&^unix.O_ASYNC))
}

func reopenHungUp(r *Restorer, f *File) (int, error) {
	master, err := openMaster(r.root)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(master) }() // which hangs up
	return r.keep(sys.OpenPtySlave(master, int(f.Flags)))
}

// openMaster creates an unlocked pseudoterminal in the /dev/pts below a root directory.
func openMaster(root int) (int, error) {
	fd, err := unix.Openat2(root, "/dev/pts/ptmx", &unix.OpenHow{Resolve: unix.RESOLVE_IN_ROOT,
		Flags: unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC})
	if err != nil {
		return -1, fmt.Errorf("create a terminal: %w", err)
	}
	if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// ErrPtyInUse is wrapped by the error of CreatePtys if a terminal cannot keep its name.
var ErrPtyInUse = errors.New("is in use on this node")

// ControllingPty is the controlling terminal of a session.
type ControllingPty struct {
	Slave      int // valid until Commons.Close
	Foreground int32
}

// CreatePtys creates the pseudoterminals of a job in the /dev/pts below a root directory, and returns those that
// control a session. After ErrPtyInUse it has created none.
func (c *Commons) CreatePtys(ptys []*Pty, root int) (bySession map[int32]ControllingPty, err error) {
	masters := map[uint32]int{}
	defer func() {
		for _, fd := range masters {
			_ = unix.Close(fd)
		}
	}()
	byNumber := func(a, b *Pty) int { return cmp.Compare(a.Number, b.Number) }
	for _, p := range slices.SortedFunc(slices.Values(ptys), byNumber) {
		// The kernel allocates the lowest free number.
		for _, found := masters[p.Number]; !found; _, found = masters[p.Number] {
			fd, err := openMaster(root)
			if err != nil {
				return nil, err
			}
			number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
			if masters[number] = fd; err != nil {
				return nil, err
			} else if number > p.Number {
				return nil, fmt.Errorf("its terminal pts/%d %w", p.Number, ErrPtyInUse)
			}
		}
	}
	bySession = map[int32]ControllingPty{}
	for _, p := range ptys {
		slave, err := c.restorePty(p, masters[p.Number])
		if err != nil {
			return nil, fmt.Errorf("restore its terminal pts/%d: %w", p.Number, err)
		} else if p.Session != 0 {
			bySession[p.Session] = ControllingPty{slave, p.Foreground}
		}
	}
	return bySession, nil
}

// restorePty keeps a master and its slave until Close, and returns the slave.
func (c *Commons) restorePty(p *Pty, master int) (int, error) {
	slave, err := sys.OpenPtySlave(master, unix.O_RDWR|unix.O_NONBLOCK)
	if err != nil {
		return -1, err
	}
	c.mu.Lock()
	c.slaves = append(c.slaves, slave)
	c.mu.Unlock()
	return slave, cmp.Or(unix.Fchown(slave, int(p.User), int(p.Group)), unix.Fchmod(slave, p.Mode),
		p.restoreState(master, slave), c.put(CommonKey{Pty: true, Number: p.Number}, master))
}
