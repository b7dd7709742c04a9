package pid1

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

const (
	// stateEnv names the variable with the descriptor of a file that has a state, in JSON.
	stateEnv = "SSI_INIT_STATE"
	maxState = 16 << 20
)

// The roles that a program inherits are children of its main thread, and get their PR_SET_PDEATHSIG when another
// thread executes the next one. Go keeps main on that thread only if it is told so before main: runtime.LockOSThread.
var _ = func() bool {
	resumed := os.Getenv(stateEnv) != ""
	if resumed {
		runtime.LockOSThread()
	}
	return resumed
}()

// state is what this process leaves to the program that it executes; see keeper.StateFormat. Descriptors are 0 where
// there is none.
type state struct {
	Roles    []roleState    `json:"roles"`
	Kept     map[string]int `json:"kept"`
	Spawn    int            `json:"spawn"` // the socket of that role
	Claim    int            `json:"claim"`
	Watchdog int            `json:"watchdog"`
	Ping     time.Duration  `json:"ping"`
	Cgroup   cgroup         `json:"cgroup"`
	Mounts   []string       `json:"mounts"`
	Exits    []proc.Exit    `json:"exits"`    // that the node role may not have passed on
	Offered  bool           `json:"offered"`  // see offerLinks
	Consoles bool           `json:"consoles"` // see addConsoles
}

type roleState struct {
	Name   string `json:"name"`
	PID    int    `json:"pid"`
	Off    bool   `json:"off"`
	Link   int    `json:"link"`
	Rights rights `json:"rights"`
	Pulse  int    `json:"pulse"`
}

// reexec has this process become the program that is installed. It returns if it cannot, and all is as before.
func (d *initd) reexec() {
	d.reexecDue = false
	d.setHandover(false)
	links := d.pauseLinks()
	err := errors.New("the machine is shutting down")
	if d.ending == 0 {
		err = d.execute()
	}
	for _, l := range links {
		l.run()
	}
	if why := fmt.Sprintf("PID 1 cannot execute the new binary: %v", err); d.trial.roles != nil {
		d.goBack(why)
	} else {
		d.log.Error("the installed program is not used", "op", "upgrade", "err", why)
	}
}

// pauseLinks returns when no message is between a socket and the state.
func (d *initd) pauseLinks() (links []*link) {
	for _, r := range d.roles {
		if r.link != nil {
			links = append(links, r.link)
		}
	}
	paused := make(chan struct{})
	go func() {
		defer close(paused)
		for _, l := range links {
			l.pause()
		}
	}()
	var asked []request
	for waiting := true; waiting || len(d.requests) > 0; {
		select {
		case r := <-d.requests:
			asked = append(asked, r)
		case s := <-d.signals:
			d.end(s.ending, s.by)
		case <-paused:
			waiting = false
		}
	}
	for _, r := range asked {
		d.requested(r)
	}
	return links
}

func (d *initd) execute() (err error) {
	var fds []int
	defer func() {
		for _, fd := range fds {
			_ = unix.Close(fd)
		}
	}()
	leave := func(c syscall.Conn) (left int) {
		if f, is := c.(*os.File); !is || f != nil {
			err = errors.Join(err, sys.Control(c, func(fd int) (err error) {
				left, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD, 3)
				fds = append(fds, left)
				return err
			}))
		}
		return left
	}
	d.store.mu.Lock() // who lets a login in waits, and finds the connection closed
	defer d.store.mu.Unlock()
	text, _ := json.Marshal(d.save(leave)) // plain data
	file, failed := sys.MemoryFile("ssi-init", 0, text)
	if failed != nil {
		return failed
	}
	defer func() { _ = file.Close() }()
	env := append(os.Environ(), stateEnv+"="+strconv.Itoa(leave(file)))
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &unix.Sigset_t{}, nil) // see sys.NotifyInfo; the mask is inherited
	// Until catchSignals the runtime of Go would end the program by these, the only ones that it leaves ignored.
	for _, s := range []unix.Signal{unix.SIGHUP, unix.SIGINT} {
		if was, err := sys.SetAction(s, sys.Ignore()); err == nil {
			defer func() { _, _ = sys.SetAction(s, was) }()
		}
	}
	return unix.Exec(d.installed, os.Args, env)
}

// save is the state. leave makes a descriptor that outlives execve(2).
func (d *initd) save(leave func(syscall.Conn) int) state {
	s := state{Kept: map[string]int{}, Spawn: leave(d.listener), Claim: leave(d.claim.f),
		Watchdog: leave(d.watchdog.f), Ping: d.watchdog.every, Cgroup: d.cgroup, Mounts: d.mounts,
		Offered: d.offered, Consoles: d.consoles}
	d.ring.repeat()
	s.Exits, _, _ = d.ring.take()
	d.ring.put(s.Exits)
	for name, f := range d.store.files {
		s.Kept[name] = leave(f)
	}
	for _, r := range d.roles {
		saved := roleState{Name: r.name, PID: r.pid, Off: r.off, Pulse: leave(r.pulsePipe)}
		if r.link != nil && r.link.open() {
			saved.Link, saved.Rights = leave(r.link.conn), r.link.rights
		}
		s.Roles = append(s.Roles, saved)
	}
	return s
}

// inherited takes a descriptor of a state. prepare has made all of them close on exec.
func inherited(fd int) *os.File {
	if fd == 0 {
		return nil
	}
	return os.NewFile(uintptr(fd), "kept")
}

// resume goes on with the state at a descriptor.
func (d *initd) resume(fd int) {
	var s state
	f := inherited(fd)
	d.note(errors.Join(json.NewDecoder(io.NewSectionReader(f, 0, maxState)).Decode(&s), f.Close(),
		os.Unsetenv(stateEnv)))
	d.listener, d.claim.f, d.cgroup, d.mounts = inherited(s.Spawn), inherited(s.Claim), s.Cgroup, s.Mounts
	d.watchdog = watchdog{f: inherited(s.Watchdog), every: s.Ping}
	for name, fd := range s.Kept {
		d.store.files[name] = sys.Unpolled(inherited(fd))
	}
	if !d.isInit {
		d.inherit()
	}
	d.ring.put(s.Exits)
	d.ring.tellKept()
	if !slices.ContainsFunc(s.Roles, func(r roleState) bool { return r.Name == d.node.name }) {
		d.roles = nil // they are in the world
	}
	if s.Consoles {
		d.addConsoles()
	}
	for _, saved := range s.Roles {
		d.adopt(saved)
	}
	if s.Offered {
		d.note(d.offerLinks())
	}
	d.log.Info("re-executed", "op", "upgrade")
}

// adopt takes a role of a state.
func (d *initd) adopt(saved roleState) {
	switch saved.Name {
	case "cfs":
		d.addPulsing(&d.cfs, saved.Name, d.o.CFS)
	case "iod":
		d.addPulsing(&d.iod, saved.Name, d.o.IOD)
	case "world":
		d.addWorld()
	}
	socket, pulse := inherited(saved.Link), inherited(saved.Pulse)
	defer func() { _ = socket.Close() }()
	i := slices.IndexFunc(d.roles, func(r *role) bool { return r.name == saved.Name })
	if i < 0 { // this version has no such role, which ends with its link
		_ = pulse.Close()
		return
	}
	r := d.roles[i]
	r.pid, r.off, r.started = saved.PID, saved.Off, time.Now()
	if socket != nil {
		conn, err := net.FileConn(socket)
		if d.note(err); err == nil {
			r.link = startLink(conn, d.log, d.store, d.ring, d.requests, saved.Rights)
		}
	}
	if pulse != nil {
		d.watchPulse(r, pulse)
	}
	if (r == d.rexecd || r == d.iod) && !keeper.Runs(r.pid, ownExe) {
		d.setHandover(true)
		r.replace(keeper.SigRetire)
	}
}
