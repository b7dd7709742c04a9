package devfs

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/devfs/class"
	"ssi/devfs/remote"
	"ssi/internal/fuse"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// patience is how long a caller with a signal goes on waiting for what Linux would not interrupt.
	patience = time.Second
	// runTime is how long a caller that is running may take to get to the device that was made for it, and
	// callTime how long its system call.
	runTime, callTime = 3 * time.Second, time.Minute
)

// act is what a system call does with a path.
type act int

const (
	looks  act = iota
	opens      // the kernel asks for the attributes first
	claims     // it has the kernel take a disk for itself, after no more than a lookup
	swaps      // on a disk whose way leads through memory that may be swapped
)

// intent is the system call in which a caller waits.
type intent struct {
	act   act
	flags uint32 // of open(2)
	tid   int
	call  proc.Syscall
}

// intentOf looks at a thread that waits for an answer.
func intentOf(ctx context.Context, tid uint32) intent {
	i := intent{tid: int(tid)}
	for range retry.Until(ctx, 50*time.Microsecond, 5*time.Millisecond) { // until it has fallen asleep
		i.call, _ = proc.ReadSyscall(i.tid) // fails for a process that this daemon cannot see
		if !i.call.Running {
			break
		}
	}
	i.act, i.flags = classify(i.call, func(addr uint64) uint32 {
		var b [4]byte
		sys.ReadMemory(i.tid, addr, b[:])
		return binary.NativeEndian.Uint32(b[:])
	})
	return i
}

// classify returns what a system call does with its path, and the flags of open(2). peek reads the caller's memory.
func classify(call proc.Syscall, peek func(addr uint64) uint32) (act, uint32) {
	nr, a := call.Nr, call.Args
	const open, creat = 2, 85 // of amd64 only
	x86 := runtime.GOARCH == "amd64"
	if x86 && call.SP != 0 && call.SP < 1<<32 { // a program of 32 bits
		nr = map[int]int{5: open, 8: creat, 21: unix.SYS_MOUNT, 295: unix.SYS_OPENAT, 437: unix.SYS_OPENAT2}[nr]
	}
	var flags uint32
	switch {
	case nr == unix.SYS_OPENAT:
		flags = uint32(a[2])
	case nr == unix.SYS_OPENAT2:
		flags = peek(a[2])
	case x86 && nr == open:
		flags = uint32(a[1])
	case x86 && nr == creat:
		flags = unix.O_WRONLY
	case nr == unix.SYS_MOUNT && a[3]&(unix.MS_BIND|unix.MS_MOVE) == 0, nr == unix.SYS_FSCONFIG,
		nr == unix.SYS_IOCTL && byte(a[1]>>8) == 0xfd: // of the device mapper
		return claims, unix.O_RDWR | unix.O_EXCL
	case nr == unix.SYS_SWAPON:
		return swaps, 0
	default:
		return looks, 0
	}
	if flags&unix.O_PATH != 0 {
		return looks, 0
	}
	return opens, flags
}

// awaitReturn waits until the system call has ended, as far as that can be seen.
func (i intent) awaitReturn(ctx context.Context) {
	began := time.Now()
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		call, _ := proc.ReadSyscall(i.tid) // fails if the thread has exited
		limit := callTime
		if call.Running {
			limit = runTime
		} else if call != i.call {
			return
		}
		if time.Since(began) > limit {
			return
		}
	}
}

// patient is a context for a request that is not to fail for a signal, unless it takes long. It outlasts network
// outages, except for ssi's daemons.
func (d *Devices) patient(r *fuse.Request) context.Context {
	tid := r.PID
	waits := func() bool { return !doomed(tid) && keeper.RoleOf(int(tid)) == "" }
	ctx, cancel := context.WithCancel(iod.WithCaller(d.ctx, waits))
	context.AfterFunc(r.Context(d.ctx), func() { time.AfterFunc(patience, cancel) })
	return ctx
}

// request is what a file is told of r, whose context it gets, too.
func (d *Devices) request(r *fuse.Request, wait bool) remote.Request {
	return remote.Request{ID: r.Unique, Wait: wait, Stays: func() bool { return d.ctx.Err() == nil && !doomed(r.PID) }}
}

// doomed reports whether a thread has a signal that ends it: the kernel makes each of these SIGKILL.
func doomed(tid uint32) bool {
	status, err := proc.File(int(tid), "status")
	for _, set := range []string{"SigPnd", "ShdPnd"} {
		if pending, _ := strconv.ParseUint(string(proc.Field(status, set)), 16, 64); pending>>(unix.SIGKILL-1)&1 != 0 {
			return true
		}
	}
	return err != nil
}

// callerOf is the rights of who asks. Capabilities of another user namespace are none.
func callerOf(r *fuse.Request) *remote.Caller {
	c := &remote.Caller{User: r.UID, Group: r.GID}
	status, _ := proc.File(int(r.PID), "status") // else it has no more than that
	for word := range bytes.FieldsSeq(proc.Field(status, "Groups")) {
		if group, err := strconv.ParseUint(string(word), 10, 32); err == nil {
			c.Groups = append(c.Groups, uint32(group))
		}
	}
	own, _ := os.Readlink("/proc/self/ns/user") // a kernel may have none
	if its, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/user", r.PID)); its == own {
		c.Capabilities, _ = strconv.ParseUint(string(proc.Field(status, "CapEff")), 16, 64) // else 0
	}
	return c
}

// refuse is the error for a device that cannot be used from here, or nil.
func (d *Devices) refuse(r *fuse.Request, n *inode, e *remote.Entry) error {
	why := class.Class(e.Class).Refusal()
	if why == "" {
		return nil
	}
	d.tell(r, n, why+"; "+runThere(r, n))
	return unix.EOPNOTSUPP
}

// runThere is the advice to run the caller where a device is.
func runThere(r *fuse.Request, n *inode) string {
	program, _ := proc.File(int(r.PID), "comm") // else it has no name
	quoted := strconv.Quote(string(bytes.TrimSpace(program)))
	return fmt.Sprintf("run the program there, with /dev/%s: onnode %d %s ...", n.Path, n.Node,
		quoted[1:len(quoted)-1])
}

// tell says what an errno cannot: in the log, and on the caller's standard error if that is a terminal with room.
func (d *Devices) tell(r *fuse.Request, n *inode, text string) {
	d.mu.Lock()
	may := d.told.Take(r.UID, time.Now())
	d.mu.Unlock()
	if !may {
		return
	}
	d.log.Info("refused", "device", n.public(), "pid", r.PID, "why", text)
	link, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/2", r.PID))
	if !strings.HasPrefix(link, "/dev/pts/") && !strings.HasPrefix(link, "/dev/tty") && link != "/dev/console" {
		return
	}
	pidfd, err := unix.PidfdOpen(int(r.PID), unix.O_EXCL) // PIDFD_THREAD
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(pidfd) }()
	fd, err := unix.PidfdGetfd(pidfd, 2, 0) // its own open file: it gains no right
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(fd) }()
	if _, err := unix.IoctlGetTermios(fd, unix.TCGETS); err != nil || sys.Events(fd, unix.POLLOUT) != unix.POLLOUT {
		return
	}
	_ = sys.OnThread(func() error { // its output may be stopped meanwhile
		var t sys.Thread
		defer t.Enter()()
		defer time.AfterFunc(patience, func() { t.Interrupt(func() bool { return false }) }).Stop()
		_, err := unix.Write(fd, fmt.Appendf(nil, "ssi: %s: %s\n", n.public(), text))
		return err
	})
}
