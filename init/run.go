package pid1

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/init/boot"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Options are the settings of the role.
type Options struct {
	Exe      string       // the binary that the roles run; default: this one
	Node     []string     // arguments that make it the node role; default {"node"}
	Spawn    []string     // arguments that make it the spawn role; default {"spawn"}
	Mount    []string     // arguments that make it the mount role; without them there is none
	Rexecd   []string     // arguments that make it the role rexecd; without them there is none
	CFS      []string     // arguments that make it the role cfs, which runs once the node role asks for it
	IOD      []string     // the same for the role iod
	Boot     []string     // arguments that make it the role boot; without them a machine starts without it
	Getty    []string     // arguments, besides the terminal, that make it the role getty; without them there is none
	Services []Service    // more roles of a machine
	World    World        // without its arguments there is none
	Hostname string       // set if this is process 1 and it is not empty
	RunDir   string       // default /run/ssi
	Cgroup   string       // name of the cgroup made for the spawn role; default "ssi"
	Log      *slog.Logger // default: the kernel's log on a machine of its own, else standard error

	testBoot bool // Boot also in a PID namespace
}

// initd is the state of the role; only the goroutine of Run uses it, except for
// what has a lock of its own (store, ring).
type initd struct {
	o        Options
	log      *slog.Logger
	isInit   bool
	inWorld  bool     // all processes are its business, but process 1 is the init of the distribution
	machine  bool     // process 1 of the machine and not of a PID namespace
	certain  bool     // machine is known and not only feared
	mounts   []string // what this process mounted
	claim    claim
	cgroup   cgroup
	listener *os.File // the socket of the spawn role
	store    *store
	ring     *ring
	requests chan request
	signals  chan asked
	children chan struct{} // something happened to a child; answered by seen
	seen     chan struct{}
	forked   chan struct{} // of capacity 1: there are children again
	mount    *role         // nil: none
	rexecd   *role         // nil: none
	cfs, iod *role         // nil: none
	stopped  chan struct{} // of capacity 1: the pulse of a life of one of these has stopped
	world    *role         // nil: none
	late     time.Time     // when logins may begin at the latest; zero: they have, or there are none
	offered  bool          // by offerLinks
	spawn    *role
	node     *role
	roles    []*role   // all of them, in the order of their start
	starting *starting // nil: the machine has started
	watchdog watchdog
	ending   keeper.Ending // not 0: the machine is being ended

	consoles  bool   // by addConsoles
	installed string // the path of the program
	trial     trial
	reexecDue bool

	hangCheck time.Time // when checkHangs is due
	hung      *string   // the content of keeper.HungFile; nil if unknown
}

// ByKernel reports whether the kernel started this program as process 1 of a
// machine: neither its name nor its first argument is one of the commands. The
// kernel passes words on that it does not know, such as splash.
func ByKernel(args []string, command func(name string) bool) bool {
	name := filepath.Base(args[0])
	return os.Getpid() == 1 && os.Getppid() == 0 && (name == "init" || !command(name)) &&
		(len(args) < 2 || !command(args[1]))
}

// Run is the role init. As process 1 it ends with the machine, or with the PID
// namespace; otherwise it returns the exit status for this process. Where one runs
// already it says so, changes nothing and returns 1.
func Run(o Options) int {
	d := newInitd(o)
	if !d.isInit {
		runtime.LockOSThread() // the roles die with the thread that started them (PR_SET_PDEATHSIG)
	}
	// The main loop allocates next to nothing; memory counts, speed does not.
	debug.SetGCPercent(25)
	var refused error
	d.safely("prepare", func() { refused = d.prepare() })
	if refused != nil {
		fmt.Fprintf(os.Stderr, "init: %v\n", refused)
		return 1
	}
	d.safely("start", d.startRoles)
	sys.ReleaseText() // most of what the start of the program touched is never used again
	for d.ending == 0 {
		d.safely("main loop", d.step)
	}
	d.safely("shutdown", d.shutdown)
	return d.exit()
}

func newInitd(o Options) *initd {
	if o.Exe == "" {
		if exe, err := os.Executable(); err == nil {
			o.Exe = exe
		} else {
			o.Exe = ownExe
		}
	}
	if o.Node == nil {
		o.Node = []string{"node"}
	}
	if o.Spawn == nil {
		o.Spawn = []string{"spawn"}
	}
	if o.RunDir == "" {
		o.RunDir = "/run/ssi"
	}
	if o.Cgroup == "" {
		o.Cgroup = "ssi"
	}
	log := o.Log
	if log == nil {
		log = slog.New(boot.NewLogHandler(os.Stderr, slog.HandlerOptions{}))
	}
	d := &initd{
		o: o, log: log, isInit: os.Getpid() == 1,
		inWorld:  os.Getpid() == keeper.WorldPID && os.Getenv(keeper.WorldEnv) != "",
		store:    &store{files: map[string]*os.File{}},
		ring:     &ring{more: make(chan struct{}, 1)},
		requests: make(chan request, 1),
		signals:  make(chan asked),
		stopped:  make(chan struct{}, 1),
		children: make(chan struct{}), seen: make(chan struct{}), forked: make(chan struct{}, 1),
	}
	d.spawn = &role{name: "spawn", args: o.Spawn, prepare: d.prepareSpawn}
	d.node = &role{name: "node", args: o.Node, oomScore: -900, prepare: d.withLink(runsNode)}
	d.roles = []*role{d.node, d.spawn}
	if o.Mount != nil {
		d.mount = &role{name: "mount", args: o.Mount, oomScore: -900, prepare: d.withLink(keepsFiles)}
		d.roles = []*role{d.node, d.mount, d.spawn}
	}
	if o.Rexecd != nil {
		d.rexecd = &role{name: "rexecd", args: o.Rexecd, oomScore: -900, prepare: d.withLink(keepsFiles)}
		d.roles = append(d.roles, d.rexecd)
	}
	return d
}

// hasAll reports whether every process of the PID namespace ends with this one.
func (d *initd) hasAll() bool { return d.isInit || d.inWorld }

// safely runs f; a panic is logged and the role goes on: process 1 may not end.
func (d *initd) safely(op string, f func()) {
	defer func() {
		if p := recover(); p != nil {
			d.log.Error("panic", "op", op, "err", p, "stack", string(debug.Stack()))
			time.Sleep(firstDelay) // a panic that repeats must not take the processor
		}
	}()
	f()
}

// note logs what fails at the start.
func (d *initd) note(err error) {
	if err != nil {
		d.log.Error("boot", "op", "init", "err", err)
	}
}

// prepare makes everything the roles need. What fails is logged; the node may
// still be of use without it. An error is that of a place that this process may not have;
// a machine's own init has it in any case.
func (d *initd) prepare() error {
	note := d.note
	note(d.catchSignals())
	// A log that nobody reads any more must cost an error and not this process;
	// a handler, unlike ignoring, is not inherited by the roles.
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
	// Whatever this process was started with, the roles and users do not get it.
	note(unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC))
	var merr error
	if d.isInit {
		d.mounts, merr = mountBasics(basics())
		d.machine, d.certain = wholeMachine()
		if d.machine {
			note(d.useConsole())
		}
	}
	if d.inWorld && keeper.OnMachine() {
		note(d.useConsole())
	}
	if d.installed = d.o.Exe; d.installed == ownExe { // there was no /proc
		d.installed = keeper.Exe()
	}
	if fd, err := strconv.Atoi(os.Getenv(stateEnv)); err == nil {
		go d.watchChildren()
		d.resume(fd)
		return nil
	}
	var err error
	if !d.inWorld { // else the one outside has the place
		err = d.claim.take(d.o.RunDir)
	}
	if err != nil && !d.machine {
		unmount(d.mounts)
		return err
	}
	note(errors.Join(merr, err))
	if d.isInit {
		// What is mounted later appears in the view of the users, too.
		note(unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""))
		if d.o.Hostname != "" {
			note(unix.Sethostname([]byte(d.o.Hostname)))
		}
		note(loopbackUp())
		if d.machine { // Ctrl-Alt-Del becomes SIGINT to process 1
			note(unix.Reboot(unix.LINUX_REBOOT_CMD_CAD_OFF))
		}
	} else {
		note(unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
		d.inherit()
	}
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)
	if d.machine { // before other processes map the program
		_ = sys.RereadInHugePages(ownExe) // it only makes commands start faster
	}
	d.endLeft()
	d.cgroup, err = openCgroup(d.o.Cgroup)
	if err != nil {
		d.log.Warn("remote commands cannot be killed as a group", "op", "cgroup", "err", err)
	} else if err := d.cgroup.limit(); err != nil {
		d.log.Info("users may use up all PIDs of this node", "op", "cgroup", "err", err)
	}
	note(d.claim.note(d.cgroup))
	note(d.listen())
	d.prepareStart()
	go d.watchChildren()
	return nil
}

// watchChildren wakes the main loop when there is something to reap. It looks and
// leaves everything to reap; a blocked waitid(2) is two thread switches faster
// than SIGCHLD through the runtime. It ends with the process.
func (d *initd) watchChildren() {
	for {
		err := unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WSTOPPED|unix.WCONTINUED|unix.WNOWAIT, nil)
		switch err {
		case nil:
			d.children <- struct{}{}
			<-d.seen
		case unix.EINTR:
		default: // ECHILD
			<-d.forked
		}
	}
}

// lookAtChildren answers watchChildren.
func (d *initd) lookAtChildren() (left bool) {
	defer func() { d.seen <- struct{}{} }()
	return d.reap()
}

// listen makes the socket that the spawn role accepts from. It is kept here, so
// that requests wait while that role starts anew.
func (d *initd) listen() error {
	path := filepath.Join(d.o.RunDir, keeper.SpawnSocket)
	_ = os.Remove(path)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }()
	l.SetUnlinkOnClose(false)
	if err := os.Chmod(path, 0o600); err != nil {
		return err
	}
	d.listener, err = l.File()
	return err
}

// startRoles starts what is due.
func (d *initd) startRoles() {
	now := time.Now()
	for _, r := range d.roles {
		if r.pid == 0 && !r.off && !now.Before(r.due) {
			if err := r.start(d.o.Exe, d.roleEnv(), now); err != nil {
				d.log.Error("cannot start a daemon", "op", r.name, "again_in", r.delay, "err", err)
			}
			d.tellForked()
		}
	}
}

// tellForked wakes watchChildren where there were no children.
func (d *initd) tellForked() {
	select {
	case d.forked <- struct{}{}:
	default:
	}
}

// step starts what is due, waits for one event and acts on it.
func (d *initd) step() {
	if d.starting != nil && d.starting.over {
		d.afterBoot()
	}
	if !d.late.IsZero() && time.Until(d.late) <= 0 {
		d.startLate(time.Now())
	}
	d.checkHangs(time.Now())
	d.judge(time.Now())
	if d.reexecDue && d.starting == nil {
		d.reexec()
		return
	}
	d.startRoles()
	d.watchdog.ping(time.Now())
	wait := d.watchdog.wait(time.Now())
	for _, at := range []time.Time{d.late, d.trial.until, d.hangCheck} {
		if !at.IsZero() {
			wait = min(wait, time.Until(at))
		}
	}
	for _, r := range d.roles {
		if r.pid == 0 && !r.off {
			wait = min(wait, time.Until(r.due))
		}
	}
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-d.children:
		d.lookAtChildren()
	case s := <-d.signals:
		if s.ending == 0 {
			d.reexecDue = d.trial.verdict == ""
		}
		d.end(s.ending, s.by)
	case r := <-d.requests:
		d.requested(r)
	case <-d.stopped:
		d.lookAtPulse(d.cfs)
		d.lookAtPulse(d.iod)
	case <-t.C:
	}
}

// requested carries out what a role may ask.
func (d *initd) requested(r request) {
	switch r.op {
	case keeper.OpRespawn:
		d.spawn.signal(unix.SIGKILL)
		d.spawn.respawned = d.spawn.pid
		d.spawn.replaced = d.spawn.pid != 0 && d.trial.roles != nil // which is no failure of it
	case keeper.OpAnew:
		d.node.abandon(0)
	case keeper.OpCFS:
		d.addPulsing(&d.cfs, "cfs", d.o.CFS)
	case keeper.OpIOD:
		d.addPulsing(&d.iod, "iod", d.o.IOD)
	case keeper.OpReady:
		if r.arg == keeper.ReadyServices && !d.hasAll() { // the init of the machine is the world
			d.note(d.offerLinks())
			d.addWorld()
		}
		d.startLate(time.Now())
		d.widenTrial()
	case keeper.OpTry:
		d.try(time.Duration(binary.BigEndian.Uint32([]byte(r.arg))) * time.Millisecond)
	case keeper.OpReexec:
		d.reexecDue = d.trial.verdict == keeper.TrialOn
	case keeper.OpEnd:
		d.end(keeper.Ending(r.arg[0]), "a role")
	case keeper.OpSwitchRoot:
		if d.starting != nil {
			d.starting.newRoot = r.arg
		}
	case keeper.OpWatchdog:
		t := time.Duration(binary.BigEndian.Uint32([]byte(r.arg))) * time.Second
		if err := d.watchdog.open(cmp.Or(boot.FindWatchdog(), watchdogFile), t); err != nil {
			d.log.Error("no watchdog", "op", "watchdog", "err", err)
		}
	}
}

func (d *initd) end(e keeper.Ending, by string) {
	if d.ending == 0 && e != 0 {
		d.ending = e
		d.log.Info("ending", "op", e.String(), "by", by)
	}
}

// reap collects every child that ended, stopped or continued, and reports
// whether any is left. It is the only wait of the process.
func (d *initd) reap() (left bool) {
	for {
		var ws unix.WaitStatus
		var ru unix.Rusage
		pid, err := unix.Wait4(-1, &ws, unix.WNOHANG|unix.WUNTRACED|unix.WCONTINUED, &ru)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil: // ECHILD
			return false
		case pid == 0:
			return true
		}
		if r := d.roleOf(pid); r == nil {
			d.report(exitOf(pid, ws, &ru))
		} else if ws.Exited() || ws.Signaled() {
			r.exited(ws, time.Now())
			r.off = r.ends && ws.Exited() && ws.ExitStatus() == boot.StatusNoLogin
			if d.starting != nil && r == d.starting.role {
				d.starting.over, d.starting.status = true, ws
				r.off = false
			} else if pid == r.respawned {
				d.log.Info("restarting a daemon as requested", "op", r.name, "pid", pid)
			} else if d.ending == 0 && !r.ends && r.delay > 0 {
				d.log.Warn("daemon exited", "op", r.name, "pid", pid, "err", proc.Describe(ws), "again_in", r.delay)
			}
		}
	}
}

// report has the node role told of a process.
func (d *initd) report(e proc.Exit) {
	if l := d.node.link; l == nil || !l.tell(e) {
		d.ring.add(e)
	}
}

func (d *initd) roleOf(pid int) *role {
	for _, r := range d.roles {
		if r.pid == pid {
			return r
		}
	}
	return nil
}

// wholeMachine reports whether this is process 1 of the machine and not of a PID
// namespace. Without /proc it is not certain, and taken for one.
func wholeMachine() (is, certain bool) {
	_, err := os.Readlink("/proc/self/ns/pid")
	return os.Getpid() == 1 && (err != nil || sys.FirstPIDNamespace()), err == nil
}
