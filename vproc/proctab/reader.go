package proctab

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/rate"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

const (
	// maxListings is how many listings may run at a time. A file of proc(5) can
	// block for long (cmdline waits for the memory map of its process).
	maxListings, maxWaitingListings = 32, 128
	// maxScans and userScans limit the other scans, which read only stat files and never wait for a client.
	maxScans, userScans = 64, 16
	// maxProcesses ends a listing; a window holds half as many PIDs.
	maxProcesses = 1 << 16
	// bufSize holds any stat, the part of status that matters, and MaxArgs.
	bufSize = 8 << 10
)

// Reader reads the processes of this node from a proc(5). It is safe for
// concurrent use.
type Reader struct {
	self     id.Node
	dir      *os.File // the proc(5)
	pageSize uint64
	ttys     []ttyRange
	listings *rate.Semaphore
	scans    rate.Quota
	scratch  sync.Pool // of *scratch
	places   Places    // nil: everything lives here
}

// scratch is what one listing works in.
type scratch [bufSize]byte

// NewReader reads the proc(5) mounted at root ("/proc") for node self.
func NewReader(root string, self id.Node) (*Reader, error) {
	dir, err := os.Open(root)
	if err != nil {
		return nil, fmt.Errorf("open the process list: %w", err)
	}
	drivers, _ := os.ReadFile(root + "/tty/drivers") // without it terminals are shown by number
	return &Reader{
		self: self, dir: dir, pageSize: uint64(os.Getpagesize()),
		ttys: parseTTYDrivers(drivers), listings: rate.NewSemaphore(maxListings, maxWaitingListings),
		scratch: sync.Pool{New: func() any { return new(scratch) }},
	}, nil
}

// Close closes the directory; no call may be running.
func (r *Reader) Close() error { return r.dir.Close() }

// get starts a scan for a user, or fails if too many run. The daemon's own scans count as root's.
func (r *Reader) get(uid uint32) (*scratch, error) {
	if !r.scans.Take(uid, maxScans, userScans) {
		return nil, errno.New(errno.Full, "list processes", r.self,
			"user %d has too many scans in progress; a process may be blocking them", uid)
	}
	return r.scratch.Get().(*scratch), nil
}

func (r *Reader) put(uid uint32, s *scratch) {
	r.scratch.Put(s)
	r.scans.Give(uid)
}

// clocks relates the ticks of stat(5) to now.
type clocks struct {
	boot  int64 // milliseconds since boot, suspended time included
	epoch int64 // the boot itself, milliseconds since 1970
}

func now() (clocks, error) {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		return clocks{}, err
	}
	boot := ts.Nano() / 1e6
	// Whole seconds, as btime of /proc/stat: so a start is the same each time it
	// is asked for, and the same that procps shows.
	epoch := (time.Now().UnixMilli() - boot) / 1000 * 1000
	return clocks{boot: boot, epoch: epoch}, nil
}

// List calls f with the processes of this node in the order of their PIDs: all of
// them, or those in pids. A process that ends meanwhile is left out. f must not
// keep the pointer. An error of f ends the list.
func (r *Reader) List(pids []id.PID, login bool, f func(*api.Process) error) error {
	s := r.scratch.Get().(*scratch)
	defer r.scratch.Put(s)
	var err error
	if len(pids) == 0 {
		if pids, err = r.pids(); err != nil {
			return err
		}
	} else {
		pids = slices.Clone(pids)
		slices.Sort(pids)
		pids = slices.Compact(pids)
	}
	c, err := now()
	if err != nil {
		return err
	}
	var p api.Process
	for _, pid := range pids {
		if r.hidden(pid) {
			continue
		}
		p = api.Process{}
		if err := r.process(s, pid, c, login, &p); err != nil {
			if gone(err) {
				continue
			}
			return errno.New(errno.Other, "list processes", r.self, "process %d: %w", pid, err)
		}
		if err := f(&p); err != nil {
			return err
		}
	}
	return nil
}

// gone tells the errors of a process that ended meanwhile.
func gone(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) }

// pids is the processes that there are.
func (r *Reader) pids() ([]id.PID, error) {
	numbers, err := proc.Numbers(r.dir.Name())
	if err != nil {
		return nil, fmt.Errorf("read the process list: %w", err)
	}
	pids := make([]id.PID, min(len(numbers), maxProcesses))
	for i := range pids {
		pids[i] = id.PID(numbers[i])
	}
	return pids, nil
}

// read reads one file of a process into the scratch buffer.
func (r *Reader) read(s *scratch, pid id.PID, name string, limit int) ([]byte, error) {
	return sys.ReadProcess(int(r.dir.Fd()), int(pid), name, s[:limit])
}

// stat reads a stat of a process, or of a thread of it, into p.
func (r *Reader) stat(s *scratch, pid id.PID, name string, p *api.Process) error {
	b, err := r.read(s, pid, name, bufSize)
	if err != nil {
		return err
	}
	return parseStat(b, r.pageSize, p)
}

func (r *Reader) process(s *scratch, pid id.PID, c clocks, login bool, p *api.Process) error {
	if err := r.stat(s, pid, "stat", p); err != nil {
		return err
	}
	b, err := r.read(s, pid, "status", bufSize)
	if err != nil {
		return err
	}
	if err := parseStatus(b, p); err != nil {
		return err
	}
	if !p.Kernel && p.State != "Z" {
		if b, err = r.read(s, pid, "cmdline", api.MaxArgs); err != nil && !gone(err) {
			return err
		}
		p.Args = parseArgs(b)
	}
	if login {
		if b, err = r.read(s, pid, "loginuid", 32); err == nil { // a kernel without audit has no such file
			p.LoginUID = parseLoginUID(b)
		}
	}
	p.Node = r.self
	p.TTY = ttyName(p.TTYNr, r.ttys)
	more, _ := usage.Uncounted(int(pid))
	p.UserTime, p.SystemTime = p.UserTime+more.Own.User.Milliseconds(), p.SystemTime+more.Own.System.Milliseconds()
	start := int64(p.StartTicks)*tickMS - more.Age.Milliseconds()
	p.Age, p.Start = max(0, c.boot-start), c.epoch+start
	return nil
}

// startTicks is when process pid started, in ticks since boot.
func (r *Reader) startTicks(uid uint32, pid id.PID) (uint64, error) {
	s, err := r.get(uid)
	if err != nil {
		return 0, err
	}
	defer r.put(uid, s)
	var p api.Process
	err = r.stat(s, pid, "stat", &p)
	return p.StartTicks, err
}
