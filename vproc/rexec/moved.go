package rexec

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
)

const (
	// MovedRole is the name of the role that RunMoved is.
	MovedRole = "moved"
	// movedEnv has its movedOrder, which is not for other users to see.
	movedEnv = "SSI_MOVED"
	// surrogateFiles is how many descriptors it needs, and surrogateTasks how many threads of its user.
	surrogateFiles, surrogateTasks = 32, 256
)

// movedOrder is what the surrogate of a process that has moved must know.
type movedOrder struct {
	Node     id.Node
	Token    []byte
	Name     string
	Streams  [3]bool // those that it keeps for the process
	Terminal bool
	Children []int32
}

// request is what opens the move: the command that the process is going to be. It completes the order.
func (m *leaving) request(p *inject.Process, s *image.Process) (*request, error) {
	own, _ := proc.RelativesOf(int32(m.PID))
	m.order.Name = cmp.Or(string(s.Threads[0].Name), "a process")
	req := &request{files: noStdin, exact: true, bond: bond{Token: m.Token, Caller: int32(m.PID), Inode: m.Inode},
		spec: proc.Spec{Argv: []string{m.order.Name}, Dir: "/", Place: placeOf(int32(m.PID), &own),
			UID: uint32(s.Credentials.Users[1]), GID: uint32(s.Credentials.Groups[1])}}
	if req.spec.Place.PID == 0 {
		return nil, errors.New("its session is older than the cluster; start it by setsid(1)")
	}
	if soft := func(resource int) uint64 { return s.Limits[2*resource] }; soft(unix.RLIMIT_NOFILE) < surrogateFiles ||
		soft(unix.RLIMIT_NPROC) < surrogateTasks ||
		min(soft(unix.RLIMIT_AS), soft(unix.RLIMIT_DATA)) != unix.RLIM_INFINITY {
		return nil, errors.New("its resource limits leave no room for a surrogate here")
	}
	for _, f := range s.Files {
		if f.Stream == 0 {
			continue
		}
		fd := int(f.Stream - 1)
		m.order.Streams[fd] = true
		if f.Kind == image.KindTerminal {
			if err := req.useTerminal(p, fd, f.Values[0]); err != nil {
				return nil, fmt.Errorf("descriptor %d: %w", fd, err)
			}
		}
	}
	for _, c := range s.Children {
		m.order.Children = append(m.order.Children, c.Pid)
	}
	if m.order.Terminal = req.tty != nil; m.order.Streams[0] {
		req.files = 0
	}
	return req, nil
}

// useTerminal has a standard stream of the command be a terminal like the device that a process has there.
func (r *request) useTerminal(p *inject.Process, stream int, device uint64) error {
	stat, err := proc.File(p.PID, "stat")
	if err != nil {
		return err
	}
	// state, parent, group, session, terminal, its group
	f := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if f[4] != strconv.FormatUint(device, 10) {
		return errors.New("a terminal that is not that of its session cannot be taken along")
	}
	if r.tty == nil {
		fd, err := p.File(stream)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		modes, err1 := unix.IoctlGetTermios(fd, unix.TCGETS)
		size, err2 := unix.IoctlGetWinsize(fd, unix.TIOCGWINSZ)
		if err := cmp.Or(err1, err2); err != nil {
			return err
		}
		r.tty = &api.TTY{Term: *termOf(modes), Background: f[2] != f[5]}
		r.tty.Rows, r.tty.Cols = size.Row, size.Col
	}
	r.tty.Files |= 1 << stream
	return nil
}

// RunMoved is the role of what stays of a process that has moved: the caller of the command that it is now. It ends as
// that does, and by SIGKILL if that is lost.
func RunMoved([]string) int {
	var order movedOrder
	if json.Unmarshal([]byte(os.Getenv(movedEnv)), &order) != nil {
		fmt.Fprintln(os.Stderr, "ssi: only migrate starts this role")
		return 126
	}
	o := &Options{Node: order.Node, Argv: []string{order.Name}, Surrogate: true, Stdin: os.Stdin, Stdout: os.Stdout,
		Stderr: os.Stderr}
	order.shed()
	s := newCaller(o)
	s.request, s.conn, s.placed = &api.ExecRequest{Token: order.Token}, lasting{&resume.Stream{}}, true
	s.opened.Store(true)
	s.credit.most = exactWindow // see request.exact
	if order.Terminal {
		if s.openControllingTTY(s.request); s.tty != nil {
			s.tty.given(s, s.request.TTY.Files, true)
			s.tty.inherited = true
		}
	}
	// Until now the node daemon has taken its signals. If that has died, they are blocked.
	s.catching = func() {
		runtime.LockOSThread()
		_ = unix.PthreadSigmask(unix.SIG_SETMASK, &unix.Sigset_t{}, nil)
		_ = unix.Tgkill(os.Getpid(), unix.Gettid(), unix.SIGPIPE)
		s.tellChildren(order.Children)
	}
	s.moved, s.wanted = true, make(chan struct{}, 1)
	status, err := s.run(context.Background())
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", order.Name, err)
		status.Signal = unix.SIGKILL
	}
	status.Exit()
	return status.Number()
}

// shed gives up what execve(2) has left of the process.
func (o *movedOrder) shed() {
	for _, which := range []unix.ItimerWhich{unix.ItimerReal, unix.ItimerVirtual, unix.ItimerProf} {
		_, _ = unix.Setitimer(which, unix.Itimerval{})
	}
	_ = os.Chdir("/")
	fds, _ := proc.Numbers("/proc/self/fd")
	for _, fd := range fds {
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && fd > 2 && flags == 0 {
			// else it is new
			_ = unix.Close(fd)
		}
	}
	null, _ := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	for fd, kept := range o.Streams {
		if !kept {
			_ = unix.Dup3(null, fd, 0)
		}
	}
	_ = unix.Close(null)
}

// parts reports whether a signal is that by which this node ends its processes, and if so tells a process that has
// moved that it is on its own. It returns when that was heard.
func (s *caller) parts(info *sys.Siginfo) bool {
	if !s.moved || info.Signal != unix.SIGTERM && info.Signal != unix.SIGHUP {
		return false
	}
	if _, err := os.Stat(keeper.EndMark); err != nil {
		return false
	}
	s.send(frame(kindParted))
	for late := time.After(failTime); ; {
		select {
		case e := <-s.events:
			if e.kind == kindError {
				return true
			}
		case <-late:
			return true
		}
	}
}
