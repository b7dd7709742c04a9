package pid1

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// Back-off of a role that fails: firstDelay, doubled each time up to lastDelay,
// and back to firstDelay once it has lived for healthy. One that ends with status 0
// means to be started anew, as the node role when its node was declared dead: it waits
// for firstDelay, however often the link flaps.
const (
	firstDelay = 100 * time.Millisecond
	lastDelay  = 10 * time.Second
	healthy    = 10 * time.Second
)

// role is one of the processes that PID 1 keeps running.
type role struct {
	name     string
	args     []string
	oomScore int  // oom_score_adj(5): -1000 never killed, 0 like any program
	ends     bool // that it ends is no news
	off      bool // not started any more

	pid     int // 0: not running
	started time.Time
	delay   time.Duration
	due     time.Time // when to start it, if pid is 0

	progress progress
	status   unix.WaitStatus // of the last life
	replaced bool            // this life was told to end, and the next one begins at once

	// prepare gives the descriptors from 3 on, which start closes, and variables for the next life.
	prepare func(*role) (files []*os.File, env []string, err error)

	// What it may give a life, until release.
	link      *link
	pulsePipe *os.File
	pulse     <-chan struct{} // closed when this life is over, though it may not be reaped yet

	respawned int // the last PID that was killed for keeper.OpRespawn
}

// start runs the role, with more variables. An error makes it due again later.
func (r *role) start(exe string, more []string, now time.Time) (err error) {
	defer func() {
		if err != nil {
			const notRun = 126 << 8 // as a shell says it
			r.release()
			r.retry(now)
			r.status, err = notRun, fmt.Errorf("start daemon %s: %s: %w", r.name, exe, err)
		}
	}()
	files, env, err := r.prepare(r)
	if err != nil {
		return err
	}
	defer keeper.CloseAll(files)
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	fds := []int{int(null.Fd()), 1, 2}
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
	}
	var pid int
	// This process may have been started with nice(1). What the kernel refuses is no reason
	// to do without the role.
	_ = sys.Ordinary(func() {
		pid, err = launch(exe, append([]string{"ssi"}, r.args...),
			slices.Concat(more, os.Environ(), []string{keeper.RoleEnv + "=" + r.name}, env), fds, !r.ends)
	})
	_ = null.Close()
	if err != nil {
		return err
	}
	r.pid, r.started, r.progress = pid, now, progress{}
	// Protection from the out-of-memory killer is inherited from PID 1.
	_ = os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", strconv.AppendInt(nil, int64(r.oomScore), 10), 0)
	return nil
}

// exited notes how the role's process ended and when to start it again.
func (r *role) exited(ws unix.WaitStatus, now time.Time) {
	r.pid, r.status = 0, ws
	r.release()
	if r.replaced {
		r.replaced, r.delay, r.due = false, 0, time.Time{}
		return
	}
	if now.Sub(r.started) >= healthy || ws.Exited() && ws.ExitStatus() == 0 {
		r.delay = 0
	}
	r.retry(now)
}

// release closes what a life had.
func (r *role) release() {
	if r.pulsePipe != nil {
		_ = r.pulsePipe.Close()
		<-r.pulse
	}
	if r.link != nil {
		r.link.close()
	}
	r.link, r.pulsePipe, r.pulse = nil, nil, nil
}

// replace ends this life by a signal, and has the next one begin without a pause.
func (r *role) replace(s unix.Signal) {
	r.signal(s)
	r.replaced, r.due = r.pid != 0, time.Time{}
}

// abandon kills the role, and takes it for ended with a status before wait(2) says so.
func (r *role) abandon(ws unix.WaitStatus) {
	if r.pid != 0 {
		r.signal(unix.SIGKILL)
		r.exited(ws, time.Now())
	}
}

func (r *role) retry(now time.Time) {
	r.delay = max(firstDelay, retry.Next(r.delay, lastDelay))
	r.due = now.Add(r.delay)
}

func (r *role) signal(s unix.Signal) {
	if r.pid > 0 {
		_ = unix.Kill(r.pid, s)
	}
}

// exitOf makes the report of a wait4(2) result.
func exitOf(pid int, ws unix.WaitStatus, ru *unix.Rusage) proc.Exit {
	return proc.Exit{
		PID: int32(pid), Status: ws,
		UserTime: ru.Utime.Nano() / 1000, SystemTime: ru.Stime.Nano() / 1000, MaxRSS: ru.Maxrss,
	}
}
