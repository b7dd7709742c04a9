package spawn

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/trampoline"
)

// listenFD is the descriptor of the listening socket, which PID 1 passes.
const listenFD = 3

// server is the state of the role's one thread.
type server struct {
	busy sync.Mutex // held from before a request is read until it is answered

	log  *slog.Logger
	exe  string
	nice int
	hard bool   // it may change hard limits, and change them back
	buf  []byte // of the last request

	home   *os.File // its own cgroup, or nil. The path stops working when a new root takes over /sys.
	cgroup uint64   // inode of that of the guests, if it is there; else 0

	views Views
}

// Views are mount namespaces for new processes.
type Views struct {
	Users *os.File // that of the role's thread; nil: there is no other
	Local *os.File // of those that are to see this node only: those with LocalViewEnv

	// MakeLocal, if not nil, is used instead of Local: it moves the calling thread into a new such namespace. A
	// namespace that is kept would miss later mounts, and pin the file systems that users unmount.
	MakeLocal func() error
}

// LocalViewEnv is the variable that asks for Views.Local, if it is not empty.
const LocalViewEnv = "SSI_LOCALVIEW"

// Run is the role spawn: it serves the socket that PID 1 passed to it until
// SIGTERM ends the process, and returns the exit status if it cannot. Before the
// first request prepare makes the thread what the new processes inherit from it;
// with an error the role ends, to be started anew. nil: nothing is to be made.
func Run(log *slog.Logger, prepare func(keep *keeper.Client) (Views, error)) int {
	runtime.LockOSThread()
	// Umask and working directory of this thread alone; see unshare(2).
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		log.Error("spawn daemon", "op", "unshare", "err", err)
		return 1
	}
	var home *os.File
	if dir := os.Getenv(keeper.CgroupEnv); dir != "" {
		// Only a cgroup without processes can have controllers for those below it, as guests with limits need.
		dir = filepath.Join(dir, keeper.LocalCgroup)
		_ = os.Mkdir(dir, 0o755) // or it is there
		err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte("0"), 0)
		if err == nil {
			home, err = os.OpenFile(dir, unix.O_PATH|unix.O_DIRECTORY, 0)
		}
		if err != nil {
			log.Error("the spawn daemon cannot enter its cgroup", "op", "spawn", "err", err)
			return 1
		}
	}
	proc.DefaultSignals() // and a log that nobody reads (SIGPIPE) may not end the role
	retired := keeper.Retired()
	unix.CloseOnExec(listenFD)
	if err := unix.SetNonblock(listenFD, false); err != nil {
		log.Error("spawn daemon: no socket from PID 1 (only `ssi init` starts this daemon)", "op", "spawn", "err", err)
		return 1
	}
	keep, err := keeper.Open(log, nil)
	if err != nil {
		log.Error("spawn daemon", "op", "keeper", "err", err)
		return 1
	}
	defer func() { _ = keep.Close() }()
	keep.StartHeartbeat()
	nice, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if err != nil {
		nice = 20 // the system call returns 20-nice
	}
	var views Views
	if prepare != nil {
		if views, err = prepare(keep); err != nil {
			log.Error("spawn daemon", "op", "prepare", "err", err)
			return 1
		}
	}
	sys.ReleaseText() // most of what the start of the program touched is never used again
	s := &server{log: log, exe: keeper.Exe(), nice: 20 - nice, hard: sys.Can(unix.CAP_SYS_RESOURCE), home: home,
		views: views}
	go func() { // it ends with the process. Who has asked and was not read asks the next life.
		<-retired
		s.busy.Lock()
		os.Exit(0)
	}()
	if !s.hard {
		log.Warn("without CAP_SYS_RESOURCE remote commands get the soft limits of their callers only, "+
			"not the hard ones", "op", "spawn")
	}
	for {
		fd, _, err := unix.Accept4(listenFD, unix.SOCK_CLOEXEC)
		if err == unix.EINTR || err == unix.ECONNABORTED {
			continue
		}
		if err != nil {
			log.Error("spawn daemon", "op", "accept", "err", err)
			return 1
		}
		// A client that only peeks at its reply resets the connection; see exchangeRecorded.
		if err := s.connection(fd); err != nil && !errors.Is(err, unix.ECONNRESET) {
			log.Warn("a request to the spawn daemon failed", "op", "spawn", "err", err)
		}
		_ = unix.Close(fd)
	}
}

// connection serves requests until the node role closes.
func (s *server) connection(fd int) error {
	cred, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return err
	}
	if cred.Uid != 0 {
		return fmt.Errorf("refused process %d of user %d: only root may send requests", cred.Pid, cred.Uid)
	}
	for more := true; more && err == nil; {
		if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1); err == unix.EINTR {
			continue
		}
		more, err = s.request(fd)
	}
	return err
}

// request serves one, if there is one more.
func (s *server) request(fd int) (more bool, err error) {
	s.busy.Lock()
	defer s.busy.Unlock()
	spec, files, err := s.receive(fd)
	if err != nil || spec == nil {
		closeFDs(files)
		return false, err
	}
	pid, pidfd, failure := s.spawn(spec, files)
	closeFDs(files)
	return true, answer(fd, pid, pidfd, failure)
}

// receive reads one request; spec is nil if there is no more.
func (s *server) receive(fd int) (spec *proc.Spec, files []int, err error) {
	var head [lenSize]byte
	var oob [128]byte
	n, oobn, flags, err := recvmsg(fd, head[:], oob[:])
	if err != nil || n == 0 {
		return nil, nil, err
	}
	if files, err = sys.Rights(oob[:oobn]); err != nil {
		return nil, files, err
	}
	if flags&unix.MSG_CTRUNC != 0 {
		return nil, files, errors.New("too many files with a request")
	}
	if _, err := io.ReadFull(socket(fd), head[n:]); err != nil {
		return nil, files, err
	}
	size, err := wire.Prefixed(proc.MaxSpec).Length(head[:])
	if err != nil {
		return nil, files, proc.ErrTooLong
	}
	if cap(s.buf) > 1<<16 && size < 1<<14 {
		s.buf = nil // release the memory of an unusually large request
	}
	if s.buf, err = wire.ReadBody(socket(fd), s.buf, size); err != nil {
		return nil, files, err
	}
	spec, err = proc.Decode(s.buf)
	if err != nil {
		return nil, files, err
	}
	if want := filesOf(spec); len(files) < want || len(files) > want+2 {
		return nil, files, fmt.Errorf("request with %d files, needs %d", len(files), want)
	}
	return spec, files, nil
}

// filesOf is how many files of the process come with a request at least: 0, 1, 2 and, for a session,
// the leader's control socket. After them there may be a trampoline or the terminal of the session, if that is
// not 0, and the directory of a cgroup.
func filesOf(s *proc.Spec) int {
	if s.Session {
		return 4
	}
	return 3
}

func recvmsg(fd int, b, oob []byte) (n, oobn, flags int, err error) {
	for {
		n, oobn, flags, _, err = unix.Recvmsg(fd, b, oob, unix.MSG_CMSG_CLOEXEC)
		if err != unix.EINTR {
			return n, oobn, flags, err
		}
	}
}

// socket is read without Go's poller.
type socket int

func (s socket) Read(b []byte) (int, error) {
	n, err := sys.Read(int(s), b)
	if n == 0 && err == nil {
		err = io.ErrUnexpectedEOF // within a request
	}
	return max(n, 0), err
}

// answer sends the reply; if nobody takes it, it ends the process.
func answer(fd int, pid int32, pidfd int, f *proc.Failure) error {
	var rights []byte
	if f == nil {
		rights = unix.UnixRights(pidfd)
		defer func() { _ = unix.Close(pidfd) }()
	}
	err := unix.Sendmsg(fd, appendReply(nil, pid, f), rights, nil, unix.MSG_NOSIGNAL)
	if err != nil && f == nil {
		_ = unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0)
		return fmt.Errorf("killed the new process %d: %w", pid, err)
	}
	return err
}

// spawn creates the process.
func (s *server) spawn(spec *proc.Spec, files []int) (pid int32, pidfd int, f *proc.Failure) {
	cgroup := -1
	if last := len(files) - 1; last >= filesOf(spec) && isDirectory(files[last]) {
		cgroup, files = files[last], files[:last]
	}
	if err := s.enterCgroup(cgroup); err != nil {
		return 0, -1, failure("cgroup", spec, err)
	}
	run, terminal := *spec, terminalOf(files)
	if spec.Session {
		place := placeForeground
		if spec.Background {
			place = placeBackground
		}
		run.Argv, run.Path = append([]string{s.exe, SessionRole, place, strconv.Itoa(terminal), spec.Path},
			spec.Argv...), ""
		if t, wrapped, err := trampoline.New(&run, len(files), controlFD); err == nil { // or start it directly
			defer func() { _ = t.File.Close() }()
			run, files = *wrapped, append(slices.Clip(files), int(t.File.Fd()))
		}
	}
	restore, f := s.impose(spec)
	defer restore()
	if f != nil {
		return 0, -1, f
	}
	back, f := s.enterView(spec)
	if f != nil {
		return 0, -1, f
	}
	n := 0
	f = create(&run, func(file string, argv []string) (err error) {
		n, pidfd, err = start(&run, files, terminal, file, argv)
		return err
	})
	back()
	if f != nil {
		return 0, -1, f
	}
	s.imposeLate(n, spec)
	return int32(n), pidfd, nil
}

func isDirectory(fd int) bool {
	var st unix.Stat_t
	return unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR
}

// terminalOf is which of the files of a session is its terminal.
func terminalOf(files []int) int {
	if len(files) > controlFD+1 {
		return controlFD + 1
	}
	return 0
}

// enterView goes to the mount namespace for the process; back returns from it.
func (s *server) enterView(spec *proc.Spec) (back func(), f *proc.Failure) {
	local := slices.ContainsFunc(spec.Env, func(v string) bool {
		value, ok := strings.CutPrefix(v, LocalViewEnv+"=")
		return ok && value != ""
	})
	if !local || s.views.Users == nil {
		return func() {}, nil
	}
	back = func() {
		if err := unix.Setns(int(s.views.Users.Fd()), unix.CLONE_NEWNS); err != nil {
			s.log.Error("the spawn daemon cannot return to its mount namespace", "op", "setns", "err", err)
			os.Exit(1) // it is started anew
		}
	}
	enter := s.views.MakeLocal
	if enter == nil {
		enter = func() error { return unix.Setns(int(s.views.Local.Fd()), unix.CLONE_NEWNS) }
	}
	if err := enter(); err != nil {
		back()
		return nil, failure("setns", spec, err)
	}
	return back, nil
}

// impose sets on this thread and process what a new process inherits and
// nothing else can give it; restore undoes it.
func (s *server) impose(spec *proc.Spec) (restore func(), f *proc.Failure) {
	var undo []func()
	restore = func() {
		for _, u := range slices.Backward(undo) {
			u()
		}
	}
	unix.Umask(int(spec.Umask)) // nothing else here makes files: it may stay
	if int(spec.Nice) != s.nice {
		if err := unix.Setpriority(unix.PRIO_PROCESS, 0, int(spec.Nice)); err != nil {
			return restore, failure("setpriority", spec, err)
		}
		undo = append(undo, func() { _ = unix.Setpriority(unix.PRIO_PROCESS, 0, s.nice) })
	}
	for _, l := range spec.Limits {
		want := unix.Rlimit{Cur: l.Cur, Max: l.Max}
		var have unix.Rlimit
		if s.afterwards(l) {
			continue
		}
		if err := unix.Getrlimit(int(l.Resource), &have); err != nil {
			return restore, failure("getrlimit", spec, err)
		}
		if !s.hard {
			want.Max = have.Max
			want.Cur = min(want.Cur, want.Max)
		}
		if have == want && l.Resource != unix.RLIMIT_NOFILE {
			continue
		}
		// The runtime raises the soft limit of open files for itself and lowers
		// it again in children, until it was set by hand: so always set it.
		if err := unix.Setrlimit(int(l.Resource), &want); err != nil {
			return restore, failure("setrlimit", spec, err)
		}
		undo = append(undo, func() { _ = unix.Setrlimit(int(l.Resource), &have) })
	}
	return restore, nil
}

// afterwards reports whether l would harm this role and is set on the process a
// moment after its start: processor time counts from the start of a process, and
// creating one takes descriptors. The process of another user needs the
// capability for that.
func (s *server) afterwards(l proc.Rlimit) bool {
	switch l.Resource {
	case unix.RLIMIT_NOFILE:
		return l.Cur < 64
	case unix.RLIMIT_CPU:
		var used unix.Rusage
		err := unix.Getrusage(unix.RUSAGE_SELF, &used)
		return s.hard || err != nil || l.Cur < uint64(used.Utime.Sec+used.Stime.Sec)+5
	}
	return false
}

func (s *server) imposeLate(pid int, spec *proc.Spec) {
	for _, l := range spec.Limits {
		if !s.afterwards(l) {
			continue
		}
		want := unix.Rlimit{Cur: l.Cur, Max: l.Max}
		if err := unix.Prlimit(pid, int(l.Resource), &want, nil); err != nil && !errors.Is(err, unix.ESRCH) {
			s.log.Warn("cannot apply a resource limit of the caller", "op", "spawn", "pid", pid,
				"resource", l.Resource, "err", err)
		}
	}
}

func failure(op string, spec *proc.Spec, err error) *proc.Failure {
	return &proc.Failure{Op: op, Path: spec.Argv[0], Errno: sys.Errno(err)}
}
