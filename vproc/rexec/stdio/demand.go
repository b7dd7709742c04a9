package stdio

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// maxScannedThreads limits a readerScan. With more threads, one is assumed to be waiting.
const maxScannedThreads = 256

// hasReader reports whether process pid or a descendant waits for terminal input. If leader is set, pid is the session
// leader, which never reads and is skipped. Unread input is checked first, because a reader that was woken but has not
// yet run would appear to be waiting.
func (t *CommandTTY) hasReader(pid int32, leader bool) bool {
	if t.hasInput() {
		return false
	}
	look := readerScan{file: t.name}
	if leader {
		look.leader = strconv.Itoa(int(pid))
	}
	return look.process(strconv.Itoa(int(pid)))
}

// hasInput reports whether the terminal has unread input, or has been closed because the command has exited.
func (t *CommandTTY) hasInput() bool {
	unread := 0
	return sys.Control(t.Slave, func(fd int) (err error) {
		// Polling flushes data written to the master; see n_tty_poll in drivers/tty/n_tty.c.
		_ = poll.Readable(uintptr(fd))
		unread, err = unix.IoctlGetInt(fd, unix.TIOCINQ)
		return err
	}) != nil || unread > 0
}

// readerScan searches a process tree for a thread that waits for input from a terminal or pipe.
type readerScan struct {
	file    string // the file's name in /proc
	leader  string // a PID to skip, or empty
	scanned int
}

func (d *readerScan) process(pid string) bool {
	dir := "/proc/" + pid
	threads, err := os.ReadDir(dir + "/task")
	if err != nil {
		return false
	}
	for _, t := range threads {
		if d.scanned++; d.scanned > maxScannedThreads || pid != d.leader && d.thread(dir, t.Name()) {
			return true
		}
		kids, err := os.ReadFile(dir + "/task/" + t.Name() + "/children")
		if err != nil {
			continue
		}
		for _, kid := range strings.Fields(string(kids)) {
			if d.process(kid) {
				return true
			}
		}
	}
	return false
}

// thread checks a thread's current system call; see proc_pid_syscall(5). A thread in poll or select is assumed to wait
// for the file if it has the file open.
func (d *readerScan) thread(dir, tid string) bool {
	thread, _ := strconv.Atoi(tid)
	call, err := proc.ReadSyscall(thread)
	if errors.Is(err, fs.ErrPermission) { // kernel.yama.ptrace_scope is 3
		return true
	}
	if err != nil || call.Running {
		return false // the thread is running or has exited
	}
	if call.Nr == unix.SYS_READ || call.Nr == unix.SYS_READV {
		return d.isFile(dir + "/fd/" + strconv.FormatUint(call.Args[0], 10))
	}
	where, err := os.ReadFile(dir + "/task/" + tid + "/wchan")
	if err != nil || !strings.Contains(string(where), "poll") && !strings.Contains(string(where), "select") {
		return false
	}
	files, err := os.ReadDir(dir + "/fd")
	if err != nil {
		return false
	}
	for _, f := range files {
		if d.isFile(dir + "/fd/" + f.Name()) {
			return true
		}
	}
	return false
}

func (d *readerScan) isFile(fd string) bool {
	to, err := os.Readlink(fd)
	return err == nil && (to == d.file || to == "/dev/tty" && strings.HasPrefix(d.file, "/dev/"))
}

// AwaitDemand sends KindWanted once a process with children waits for input, unless ctx ends first. Until then the
// caller leaves the input to the children, because data offered to one reader is unavailable to the others.
func (c *CommandIO) AwaitDemand(ctx context.Context, pid int32) {
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if waitsForInput(pid, c.stdinName()) {
			c.Write(protocol.Frame(protocol.KindWanted))
			return
		}
	}
}

// stdinName returns the name of the stdin pipe in /proc.
func (c *CommandIO) stdinName() string { return fmt.Sprintf("pipe:[%d]", c.Pipes[0]) }

// IsReader reports whether a process or one of its descendants waits for input from the command's stdin or terminal.
func (c *CommandIO) IsReader(pid int32) bool {
	return waitsForInput(pid, c.stdinName()) || c.User != nil && waitsForInput(pid, c.User.name)
}

func waitsForInput(pid int32, file string) bool {
	return (&readerScan{file: file}).process(fmt.Sprint(pid))
}
