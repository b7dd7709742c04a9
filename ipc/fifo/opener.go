package fifo

import (
	"bytes"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// opener is a thread that has been let go on with its open, and may still be in it.
type opener struct {
	ID    uint64 `json:"id"` // see special.Use
	TID   int    `json:"tid"`
	Call  string `json:"call"`
	Ticks int    `json:"ticks"` // of the processor, that it had used by then
	// A loop makes the same call for another file, whose path is at the same address.
	PathAt uint64 `json:"path_at"`
	Path   []byte `json:"path"`

	suspectAt int // the ticks at which it first seemed to be computing, or 0
}

func newOpener(u special.Use) opener {
	o := opener{ID: u.ID, TID: u.TID, Call: u.Call, Ticks: ticks(u.TID), PathAt: u.PathAt}
	o.Path = o.path()
	return o
}

func (o opener) path() []byte {
	path, _ := sys.ReadText(o.TID, o.PathAt, unix.PathMax, unix.ENAMETOOLONG) // else the call decides
	return path
}

// through reports whether the thread has left the call. /proc does not show the call of a running thread, but an open
// uses almost no CPU time.
func (o *opener) through() bool {
	const confirmTime = 50 * time.Millisecond
	mayWait := o.suspectAt == 0 // once for each open, because some callers do not ask again
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		switch call := special.Doing(o.TID); {
		case !bytes.Equal(o.path(), o.Path): // also after execve(2) or an exit
			return true
		case call != special.Running && call != o.Call, o.stopped():
			return true
		case call != special.Running && special.Doing(o.TID) == call: // else a tracer may have resumed it meanwhile
			return false
		case o.computes(ticks(o.TID)):
			return true
		case time.Since(began) > confirmTime, (o.suspectAt == 0 || !mayWait) && o.tracer() == 0:
			return false
		}
	}
}

// tracer returns the thread that traces the opener, or 0. An opener that runs for a migration will soon stop again.
func (o opener) tracer() int {
	status, _ := proc.File(o.TID, "status")
	tid, _ := strconv.Atoi(string(proc.Field(status, "TracerPid"))) // 0 if it has exited
	return tid
}

// interrupted reports whether a signal has stopped the thread, or a migration has frozen it.
func (o opener) interrupted() bool {
	tracer := o.tracer()
	if tracer == 0 {
		return o.stopped()
	}
	return isDaemon(tracer)
}

// isDaemon reports whether a thread belongs to one of ssi's daemons.
func isDaemon(tid int) bool {
	who, err := proc.IdentityOf(tid)
	cmdline, _ := proc.File(tid, "cmdline") // empty if it has exited
	return err == nil && keeper.IsRole(who.EUID, cmdline)
}

// stopped reports whether a signal or a tracer has stopped the thread. /proc still shows its call, but that has either
// completed, or will be restarted and reported again.
func (o opener) stopped() bool {
	fields := statOf(o.TID)
	return len(fields) > 0 && (fields[0] == "T" || fields[0] == "t")
}

// statOf returns the fields of a thread's stat that follow its name, or none if it has exited.
func statOf(tid int) []string {
	stat, _ := proc.File(tid, "task/"+strconv.Itoa(tid)+"/stat")
	return proc.StatFields(stat)
}

// computes reports whether a running thread that has used the given ticks is past its open. Interrupts or a stalled
// virtual CPU can charge a thread many ticks at once, so the ticks must then increase again.
func (o *opener) computes(used int) bool {
	if o.suspectAt == 0 && used > o.Ticks+2 {
		o.suspectAt = used
	}
	return o.suspectAt != 0 && used > o.suspectAt+1
}

// ticks is utime and stime of a thread: proc_pid_stat(5).
func ticks(tid int) (sum int) {
	fields := statOf(tid)
	for _, field := range fields[min(11, len(fields)):min(13, len(fields))] {
		n, _ := strconv.Atoi(field) // the kernel has written it
		sum += n
	}
	return sum
}

// door is the readers or the writers of a fifo that are in their open.
type door struct {
	openers []opener
	partner *os.File // an end that lets them through, however soon the link ends for which they were woken; or nil

	fifos  *fifos
	fifo   *fifo
	record *relay.Record // keeps the openers and the partner for the next daemon; may be nil
}

// doorNote is the note of a door's record.
type doorNote struct {
	File    special.File
	Writers bool
	Openers []opener
}

// add adds an opener unless it is already there. It does not get the partner of those that are through.
func (d *door) add(o opener) {
	d.remove(o.TID, o.ID)
	if d.busy(); !slices.ContainsFunc(d.openers, func(old opener) bool { return old.TID == o.TID }) {
		d.openers = append(d.openers, o)
		d.store()
	}
}

// remove forgets a thread's call, unless that has the given special.Use.ID.
func (d *door) remove(tid int, current uint64) {
	if d.forget(func(o opener) bool { return o.TID == tid && (o.ID != current || current == 0) }) {
		d.busy()
	}
}

// busy forgets those that are through, and reports whether any are left.
func (d *door) busy() bool {
	through := map[int]bool{}
	for i := range d.openers {
		through[d.openers[i].TID] = d.openers[i].through()
	}
	d.forget(func(o opener) bool { return through[o.TID] })
	return len(d.openers) > 0
}

// forget removes the openers that match, and reports whether there were any. Without openers, it closes the partner.
func (d *door) forget(match func(opener) bool) bool {
	before := len(d.openers)
	if d.openers = slices.DeleteFunc(d.openers, match); len(d.openers) < before {
		d.store()
	}
	if len(d.openers) == 0 {
		_ = d.partner.Close()
		d.partner = nil
	}
	return len(d.openers) < before
}

// store updates the record.
func (d *door) store() {
	if len(d.openers) == 0 {
		d.record.Drop()
		return
	} else if d.record == nil {
		d.record = d.fifos.relay.NewRecord(kind)
	}
	note := doorNote{d.fifo.file, d == &d.fifo.writers, d.openers}
	var err error
	if d.partner == nil {
		err = d.record.Store(note)
	} else {
		err = sys.Control(d.partner, func(fd int) error { return d.record.Store(note, fd) })
	}
	if err != nil {
		d.fifos.host.Log.Warn("an open would not survive a crash of iod", "op", kind, "name", d.fifo.name, "err", err)
	}
}

// restoreDoor takes over a door of the previous daemon.
func (s *fifos) restoreDoor(record *relay.Record, note doorNote, fds []int) {
	f := s.get(note.File)
	defer s.put(f)
	s.mu.Lock()
	defer s.mu.Unlock()
	d := &f.readers
	if note.Writers {
		d = &f.writers
	}
	d.record.Drop()
	if d.record, d.openers = record, note.Openers; len(fds) > 0 {
		s.holdPartner(f, d, fds[0])
	}
}

// busy is door.busy for who has not mu.
func (s *fifos) busy(d *door) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return d.busy()
}

// usher has a fifo open in a mode until those at a door are through.
func (s *fifos) usher(f *fifo, d *door, mode int) error {
	if !s.busy(d) {
		return nil
	}
	fd, err := f.file.Open(mode)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if d.partner != nil {
		return unix.Close(fd)
	}
	s.holdPartner(f, d, fd)
	d.store()
	return nil
}

// holdPartner makes fd the partner of a door until its openers are through. It is called with mu.
func (s *fifos) holdPartner(f *fifo, d *door, fd int) {
	d.partner = os.NewFile(uintptr(fd), kind)
	s.start(f, func() {
		for range retry.Until(s.ctx, 100*time.Microsecond, 10*time.Millisecond) {
			s.mu.Lock()
			held := d.busy() && d.partner != nil
			if s.mu.Unlock(); !held {
				return
			}
		}
	})
}

// inode names a file on this node.
type inode struct {
	major, minor uint32
	number       uint64
}

// inodeAt is that of a fifo. No file system is asked.
func inodeAt(dir int, name string) (in inode, isFifo bool) {
	var x unix.Statx_t
	err := unix.Statx(dir, name, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE|unix.STATX_INO, &x)
	return inode{x.Dev_major, x.Dev_minor, x.Ino}, err == nil && x.Mode&unix.S_IFMT == unix.S_IFIFO
}

// openFifos returns the fifos that other processes have open for an access, S_IRUSR or S_IWUSR.
func openFifos(access uint32) map[inode]bool {
	open := map[inode]bool{}
	for _, pid := range proc.Others() {
		dir, err := os.Open("/proc/" + strconv.Itoa(pid) + "/fd")
		if err != nil { // it has ended
			continue
		}
		fds, _ := dir.Readdirnames(-1)
		for _, fd := range fds {
			// The mode of such a link is that of the open: proc_pid_fd(5).
			var link unix.Stat_t
			in, is := inodeAt(int(dir.Fd()), fd)
			if is && unix.Fstatat(int(dir.Fd()), fd, &link, unix.AT_SYMLINK_NOFOLLOW) == nil {
				open[in] = open[in] || link.Mode&access != 0
			}
		}
		_ = dir.Close()
	}
	return open
}
