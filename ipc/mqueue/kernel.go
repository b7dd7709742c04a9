package mqueue

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/sys"
)

// Of linux/mqueue.h and asm-generic/siginfo.h.
const (
	maxPriority            = 32768 // MQ_PRIO_MAX
	attrSize, sigeventSize = 64, 64
	cookieSize             = 32 // NOTIFY_COOKIE_LEN
	wokenUp, removed       = 1, 2
	sigevSignal, sigevNone = 0, 1
	sigevThread            = 2
	siMesgq                = -3
	maxSignal              = 64
)

// The numbers of the calls on x86-64, by which the gate passes them on.
const (
	nrOpen = 240 + iota
	nrUnlink
	nrSend
	nrReceive
	nrNotify
	nrAttributes
)

// mountQueues opens the directory of this kernel's queues, whether /dev/mqueue is mounted or not.
func mountQueues() (int, error) {
	fs, err := unix.Fsopen("mqueue", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(fs) }()
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
}

// queue is one of this kernel, open to read and write without waiting.
type queue struct {
	file *os.File
	fd   int
}

func newQueue(f *os.File) queue {
	q := queue{file: f}
	_ = sys.Control(f, func(fd int) error { // Fd may make it block
		q.fd = fd
		return nil
	})
	return q
}

// openQueue opens a name in a directory.
func openQueue(dir int, name string) (queue, error) {
	fd, err := unix.Openat(dir, name, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return queue{}, err
	}
	q := queue{os.NewFile(uintptr(fd), "queue"), fd} // as it blocks, Go's poller is not woken by each message
	return q, unix.SetNonblock(fd, true)
}

func ownPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// execute makes a call as who, or with nil as this process.
func execute(who *Who, c sys.Call) (int64, unix.Errno) {
	calls := []sys.Call{c}
	var err error
	if who == nil {
		err = sys.Make(&calls[0])
	} else {
		err = sys.Deputize(who.identity(), calls)
	}
	if err != nil {
		return 0, unix.EIO
	}
	return calls[0].Ret, calls[0].Errno()
}

func (w *Who) identity() sys.Identity {
	return sys.Identity{PID: int(w.Pid), UID: w.Uid, EUID: w.Euid, GID: w.Gid, EGID: w.Egid, Groups: w.Groups,
		Caps: w.Caps}
}

// forFiles is a caller as the kernel judges its access to a file.
func forFiles(c call.Caller) *Who {
	return &Who{Uid: c.UID, Euid: c.FSUID, Gid: c.GID, Egid: c.FSGID, Groups: c.Groups, Caps: c.Caps}
}

// byName is mq_open(2) without O_CREAT, or mq_unlink(2).
func byName(who *Who, nr uintptr, name []byte, flags uint32) (int64, unix.Errno) {
	return execute(who, sys.Call{Nr: nr, Args: [6]uint64{1: uint64(flags)},
		Mem: []sys.Memory{{Arg: 0, Data: append(bytes.Clone(name), 0)}}})
}

func (q queue) send(o outcome, who *Who, message []byte, priority uint32) unix.Errno {
	return unix.Errno(o.execute(who, sys.Call{Nr: unix.SYS_MQ_TIMEDSEND,
		Args: [6]uint64{uint64(q.fd), 0, uint64(len(message)), uint64(priority)},
		Mem:  []sys.Memory{{Arg: 1, Data: message}}}).Errno)
}

func (q queue) receive(o outcome) (message []byte, priority uint32, e unix.Errno) {
	reply := o.execute(nil, sys.Call{Nr: unix.SYS_MQ_TIMEDRECEIVE,
		Args: [6]uint64{uint64(q.fd), 0, uint64(len(o) - offMessage)},
		Mem:  []sys.Memory{{Arg: 1, Data: o[offMessage:], Fixed: true}, {Arg: 3, Data: o[offPriority:], Fixed: true}}})
	return reply.Message, reply.Priority, unix.Errno(reply.Errno)
}

// attributes is those of struct mq_attr.
func (q queue) attributes() (maxMessages, messageSize, messages int64) {
	b := make([]byte, attrSize)
	_, _ = execute(nil, sys.Call{Nr: unix.SYS_MQ_GETSETATTR, Args: [6]uint64{uint64(q.fd)},
		Mem: []sys.Memory{{Arg: 2, Data: b}}}) // it fails for what is no queue only
	return word(b, 1), word(b, 2), word(b, 3)
}

// word is the long of a number in a structure.
func word(b []byte, i int) int64 { return int64(binary.NativeEndian.Uint64(b[8*i:])) }

// register has this process registered for notification, which tells it nothing, or no longer.
func (q queue) register(on bool) unix.Errno {
	c := sys.Call{Nr: unix.SYS_MQ_NOTIFY, Args: [6]uint64{uint64(q.fd)}}
	if on {
		c.Mem = []sys.Memory{{Arg: 1, Data: (&Registration{How: sigevNone}).event()}}
	}
	_, e := execute(nil, c)
	return e
}

// event is its struct sigevent.
func (r *Registration) event() []byte {
	b := make([]byte, sigeventSize)
	binary.NativeEndian.PutUint64(b, r.Value)
	binary.NativeEndian.PutUint32(b[8:], uint32(r.Signal))
	binary.NativeEndian.PutUint32(b[12:], uint32(r.How))
	return b
}

// registered is the process that is so for notification, or 0.
func (q queue) registered() (pid int) {
	var b [128]byte
	n, _ := unix.Pread(q.fd, b[:], 0)
	if _, text, _ := bytes.Cut(b[:max(n, 0)], []byte("NOTIFY_PID:")); !bytes.HasPrefix(text, []byte("0")) {
		_, _ = fmt.Sscan(string(text), &pid)
	}
	return pid
}
