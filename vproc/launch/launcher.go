package launch

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/vproc/balance"
	"ssi/vproc/loadlist"
)

const (
	maxLeaving = 16
	// holdTime is how long an execve waits for its move to begin, and moveTime how long that may take.
	holdTime, moveTime = 250 * time.Millisecond, 2 * time.Second
	// askTime is how much of holdTime is for the loads, which are asked for when they are older than tableAge.
	askTime, tableAge = 50 * time.Millisecond, 200 * time.Millisecond
)

// Config is what a Launcher needs.
type Config struct {
	Self id.Node
	List func() *loadlist.List
	Busy func() bool // each CPU of this node has a task now; it must be quick
	// Table is the loads, if they come before ctx ends no older than maxAge.
	Table func(ctx context.Context, maxAge time.Duration) balance.Table
	// Move is rexec.Server.Launch.
	Move func(ctx context.Context, pid id.PID, to id.Node, names []string, told func()) error
	// CFS is the devices of the mounts of CFS that users have.
	CFS func() map[uint64]bool
	Log *slog.Logger
}

// Launcher places the programs that begin on this node.
type Launcher struct {
	c       Config
	ctx     context.Context
	cancel  context.CancelFunc
	tasks   sync.WaitGroup
	marks   marks
	opened  chan *os.File // their group, once
	jobs    jobs
	leaving sync.Map // PIDs
	places  chan struct{}

	logMu sync.Mutex
	logs  rate.Bucket
}

// New makes one that holds nobody before Update. The caller must close it.
func New(c Config) *Launcher {
	l := &Launcher{c: c, jobs: jobs{of: map[int]*job{}, longest: map[loadlist.File]time.Duration{}},
		opened: make(chan *os.File), places: make(chan struct{}, maxLeaving),
		logs: rate.Bucket{Burst: 20, Every: 10 * time.Second}}
	l.marks.cfs = c.CFS
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.tasks.Go(func() {
		select {
		case group := <-l.opened:
			context.AfterFunc(l.ctx, func() { _ = group.Close() }) // by which the kernel lets all go on
			l.serve(group)
		case <-l.ctx.Done():
		}
	})
	return l
}

// Update has the programs of a list placed from now on, as they are found below the root directory of users; with nil
// none.
func (l *Launcher) Update(root *os.File, list *loadlist.List) {
	l.marks.mu.Lock()
	defer l.marks.mu.Unlock()
	err := l.marks.update(root, list, func(group *os.File) {
		select {
		case l.opened <- group:
		case <-l.ctx.Done():
			_ = group.Close()
		}
	})
	if err != nil && !l.marks.failed && l.ctx.Err() == nil {
		l.c.Log.Warn("not all programs are levelled at exec time", "op", "loadlevel", "err", err)
	}
	l.marks.failed = err != nil
}

// Shell tells that bash-ll has begun, for the next Update.
func (l *Launcher) Shell() {
	l.marks.mu.Lock()
	defer l.marks.mu.Unlock()
	l.marks.shell = true
}

// Close lets all go on that are held.
func (l *Launcher) Close() {
	l.cancel()
	l.tasks.Wait()
}

// serve answers the events of a group until that is closed.
func (l *Launcher) serve(group *os.File) {
	var b [64 * unix.FAN_EVENT_METADATA_LEN]byte
	for {
		n, err := group.Read(b[:])
		if errors.Is(err, os.ErrClosed) {
			return
		}
		if err != nil && l.mayLog() { // it is about one event, which is gone
			l.c.Log.Warn("execve failed because the program file could not be opened on this node", "op", "loadlevel",
				"err", err)
		}
		for rest := b[:n]; len(rest) >= unix.FAN_EVENT_METADATA_LEN; rest = rest[unix.FAN_EVENT_METADATA_LEN:] {
			file, pid := binary.NativeEndian.Uint32(rest[16:]), binary.NativeEndian.Uint32(rest[20:])
			if int32(file) >= 0 { // else the queue was full, and nobody waits
				l.decide(held{group: group, file: int(file), pid: int(pid)})
			}
		}
	}
}

// held is a process that waits within its execve.
type held struct {
	group *os.File
	file  int // that it has opened
	pid   int // 0: of another PID namespace

	program loadlist.File // that file
	listed  bool          // else the process may descend from bash-ll
}

// goOn lets it; once.
func (h held) goOn() {
	answer := binary.NativeEndian.AppendUint32(nil, uint32(h.file))
	_, _ = h.group.Write(binary.NativeEndian.AppendUint32(answer, unix.FAN_ALLOW)) // else it waits no more
	_ = unix.Close(h.file)
}

// decide waits for nothing: others may be held behind this one.
func (l *Launcher) decide(h held) {
	if h.pid == 0 { // another node of a lab, which must not wait for this one again
		_ = mark(h.group, h.file, unix.FAN_MARK_MOUNT|ignored)
	}
	var st unix.Statx_t // without it the file is in no list
	_ = unix.Statx(h.file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st)
	h.program = loadlist.File{Device: unix.Mkdev(st.Dev_major, st.Dev_minor), Inode: st.Ino}
	h.listed = l.c.List().Has(h.program)
	if _, leaves := l.leaving.Load(h.pid); leaves || h.pid == 0 || !h.listed && !loadlist.OfShell(h.pid) {
		h.goOn()
		return
	}
	if (h.listed || !l.jobs.brief(h.program)) && l.c.Busy() {
		select {
		case l.places <- struct{}{}:
			l.leaving.Store(h.pid, nil)
			l.tasks.Go(func() {
				l.place(h)
				<-l.places
			})
			return
		default:
		}
	}
	h.goOn()
	l.jobs.runs(l.jobs.begin(l.ctx, &l.tasks, h, nil, l.c.Self), l.c.Self)
}

// place has a program begin on the best node, or else here.
func (l *Launcher) place(h held) {
	ctx, cancel := context.WithTimeout(l.ctx, moveTime)
	defer cancel()
	var once sync.Once
	giveUp := func() {
		l.leaving.Delete(h.pid) // its next execve may come at once
		once.Do(func() {
			cancel()
			h.goOn()
		})
	}
	p := describe(h)
	late := time.AfterFunc(holdTime, giveUp)
	asking, stop := context.WithTimeout(ctx, askTime)
	defer stop()
	j, on := l.jobs.begin(l.ctx, &l.tasks, h, l.c.Table(asking, tableAge), l.c.Self), l.c.Self
	if j != nil && j.Node != on {
		names, err := namesOf(h.pid, p)
		if err == nil {
			err = l.c.Move(ctx, id.PID(h.pid), j.Node, names, func() { once.Do(h.goOn) })
		}
		if err == nil {
			on = j.Node
		} else if p.listed && !errno.Is(err, errno.Permission) && l.mayLog() { // else it is meant to stay
			l.c.Log.Info("starting a program locally although another node is less loaded", "op", "loadlevel",
				"pid", h.pid,
				"program", p.path, "peer", j.Node, "err", err)
		}
	}
	l.jobs.runs(j, on)
	if late.Stop() {
		giveUp()
	}
}

// mayLog keeps the log from having a line for each command of a build.
func (l *Launcher) mayLog() bool {
	l.logMu.Lock()
	defer l.logMu.Unlock()
	return l.logs.Take(time.Now())
}
