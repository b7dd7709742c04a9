package remote

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// Start describes a program to start. It gets the environment of the tests.
type Start struct {
	Args    []string
	UID     uint32
	Group   int // the process group to join; 0 for a new one, and -1 for that of the daemon
	Session bool
	Output  string // a file for its standard output and standard error
	PID     int    // if not 0, its PID, which may be of another node
}

// withPID is a program that starts a command with a given PID, and exits when the command has been executed. Setting
// ns_last_pid instead would let threads of the Go runtime take IDs of another node, and keep them for later tests.
const withPID = `
import ctypes, os, struct, sys
pid, uid, group, session = map(int, sys.argv[1:5])
r, w = os.pipe()
tid = ctypes.c_int(pid)
args = struct.pack("10Q", 0, 0, 0, 0, 17, 0, 0, 0, ctypes.addressof(tid), 1)
child = ctypes.PyDLL(None, use_errno=True).syscall(435, args, len(args))  # clone3
if child < 0: sys.exit("clone3: " + os.strerror(ctypes.get_errno()))
if child > 0:
    os.close(w)
    sys.exit(os.read(r, 1000).decode() or 0)
try:
    if session: os.setsid()
    elif group >= 0: os.setpgid(0, group)
    os.setgroups([]), os.setresgid(uid, uid, uid), os.setresuid(uid, uid, uid)
    os.execvp(sys.argv[5], sys.argv[5:])
except OSError as e:
    os.write(w, str(e).encode())
`

// start starts the program as a child of PID 1, which reaps it.
func (s Start) start(pid *int) error {
	cmd := exec.Command(s.Args[0], s.Args[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_PARENT, Setpgid: s.Group >= 0 && !s.Session, Pgid: max(s.Group, 0), Setsid: s.Session,
		Credential: &syscall.Credential{Uid: s.UID, Gid: s.UID},
	}
	if s.PID != 0 {
		session := map[bool]string{false: "0", true: "1"}[s.Session]
		args := []string{"-c", withPID, fmt.Sprint(s.PID), fmt.Sprint(s.UID), fmt.Sprint(s.Group), session}
		cmd = exec.Command("python3", append(args, s.Args...)...)
	}
	if s.Output != "" {
		f, err := os.OpenFile(s.Output, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		cmd.Stdout, cmd.Stderr = f, f
	}
	if s.PID != 0 {
		*pid = s.PID
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("start %s as PID %d: %w", s.Args[0], s.PID, err)
		}
		return nil
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	*pid = cmd.Process.Pid
	return cmd.Process.Release()
}
