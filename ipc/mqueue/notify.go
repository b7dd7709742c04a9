package mqueue

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/call"
	"ssi/internal/gate"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

// notify is mq_notify(2). The handle takes the queue's one registration at the home; who is to be told, and how, is
// known here only, in a file beside the mirror.
func (q *Queues) notify(ctx context.Context, c *gate.Call, m *mirror, _ *os.File) (int64, unix.Errno) {
	who, ok := c.Caller()
	if !ok { // no signal could be sent in its name
		return 0, unix.EPERM
	}
	st, e := m.known(ctx)
	if e != 0 {
		return 0, e
	}
	same := slices.DeleteFunc(q.all(), func(other *mirror) bool {
		is, _, _ := other.look()
		return other.home != m.home || is.GetInode() != st.Inode
	})
	if c.Args[1] == 0 {
		for _, other := range same {
			other.unregister(ctx, who.PID)
		}
		return 0, 0
	}
	r, e := readRegistration(c, who)
	if e != 0 {
		return 0, e
	}
	for _, other := range same { // its process may have closed it just now
		other.settle(ctx)
	}
	return 0, m.register(ctx, r, "")
}

// readRegistration checks the arguments as do_mq_notify in ipc/mqueue.c does.
func readRegistration(c *gate.Call, who call.Caller) (*Registration, unix.Errno) {
	event := make([]byte, sigeventSize)
	if e := c.Read(c.Args[1], event); e != 0 {
		return nil, e
	}
	r := &Registration{Call: c.Seq, Fd: c.Int(0), Value: uint64(word(event, 0)),
		Signal: int32(binary.NativeEndian.Uint32(event[8:])), How: int32(binary.NativeEndian.Uint32(event[12:])),
		Who: &Who{Pid: who.PID, Uid: who.UID, Euid: who.EUID, Gid: who.GID, Egid: who.EGID}}
	switch {
	case r.How == sigevThread:
		if e := r.readSocket(c); e != 0 {
			return nil, e
		}
	case r.How == sigevNone, r.How == sigevSignal && r.Signal >= 0 && r.Signal <= maxSignal:
	default:
		return nil, unix.EINVAL
	}
	return r, r.identify()
}

// readSocket takes what the C library passes for SIGEV_THREAD: a netlink socket, and a cookie to send there.
func (r *Registration) readSocket(c *gate.Call) unix.Errno {
	r.Cookie = make([]byte, cookieSize)
	if e := c.Read(r.Value, r.Cookie); e != 0 {
		return e
	}
	st, err := statOf(c.TID, r.Signal)
	if err != nil {
		return unix.EBADF
	} else if st.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return unix.ENOTSOCK
	}
	f, err := c.File(r.Signal)
	if err != nil {
		return unix.EBADF
	}
	defer func() { _ = f.Close() }()
	r.Socket = st.Ino
	return sys.Errno(sys.Control(f, func(fd int) error {
		if family, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); family != unix.AF_NETLINK {
			return unix.EINVAL
		}
		_ = unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}) // unless it has an address
		return nil
	}))
}

// statOf looks at the file of a descriptor without opening it.
func statOf(tid int, fd int32) (st unix.Stat_t, err error) {
	err = unix.Stat(fmt.Sprintf("/proc/%d/fd/%d", tid, fd), &st)
	return st, err
}

// register makes a registration; for a process that has moved, instead of that of its old handle.
func (m *mirror) register(ctx context.Context, r *Registration, old string) unix.Errno {
	m.notifying.Lock()
	defer m.notifying.Unlock()
	if is := m.registered(); is != nil && is.Call == r.Call { // by an earlier life of the role
		return 0
	} else if is != nil {
		return unix.EBUSY
	}
	if _, e := m.ask(ctx, &Request{Op: Op_ARM, Call: r.Call, Name: []byte(old), Late: old != ""}); e != 0 {
		return e
	}
	return m.note(r)
}

// note makes r the registration, also for the next life of the role.
func (m *mirror) note(r *Registration) unix.Errno {
	defer m.poke()
	text, err := proto.Marshal(r)
	if err != nil || whole.Write(m.path()+call.QueueNotifies, 0o600, text) != nil {
		return unix.ENOMEM
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.registration = r
	return 0
}

// recall takes the registration that an earlier life of the role has made.
func (m *mirror) recall() {
	r := new(Registration)
	if text, err := os.ReadFile(m.path() + call.QueueNotifies); err == nil && proto.Unmarshal(text, r) == nil {
		m.registration, m.leftUntil = r, time.Now().Add(arrivalTime)
	}
}

func (m *mirror) registered() *Registration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.registration
}

// unregister ends the registration if it is that of a process.
func (m *mirror) unregister(ctx context.Context, pid int32) {
	m.notifying.Lock()
	if r := m.registered(); r != nil && r.Who.GetPid() == pid {
		m.finish(r, nil)
	}
	m.notifying.Unlock()
	m.settle(ctx)
}

// settle notifies if that is due, and has the home agree with what is registered here. It reports whether anything
// still is.
func (m *mirror) settle(ctx context.Context) bool {
	m.notifying.Lock()
	defer m.notifying.Unlock()
	m.mu.Lock()
	r, st, lost, receivers := m.registration, m.state, m.lost, m.receivers
	m.mu.Unlock()
	switch {
	case r == nil, m.travels(r, st):
	case !m.heldBy(r):
		m.finish(r, nil)
	case lost: // so that its process learns of that
		m.finish(r, &Who{Uid: nobody})
	case st == nil || st.Armed:
	case st.Fired == nil: // the role of the home has started anew
		_, _ = m.ask(ctx, &Request{Op: Op_ARM, Late: true}) // else the next time
	case receivers == 0 || !st.readable(): // else one of these gets the message, and nobody is notified
		m.finish(r, st.Fired)
	}
	if r = m.registered(); r == nil && st.GetArmed() {
		_, _ = m.ask(ctx, &Request{Op: Op_DISARM}) // else the next time
	}
	return r != nil
}

// heldBy reports whether the process of a registration still has the descriptor by which it has made that.
func (m *mirror) heldBy(r *Registration) bool {
	st, err := statOf(int(r.Who.GetPid()), r.Fd)
	return err == nil && st.Dev == m.q.device && st.Ino == m.inode
}

// finish ends a registration: by the message of a sender, or with nil by its removal. If the role is killed in here,
// the process is told twice rather than never.
func (m *mirror) finish(r *Registration, sender *Who) {
	if err := r.tell(sender); err != nil && sender != nil {
		m.q.host.Log.Warn("cannot notify a process of a message", "op", "mqueue", "pid", r.Who.GetPid(), "err", err)
	}
	_ = os.Remove(m.path() + call.QueueNotifies) // it is there
	m.mu.Lock()
	defer m.mu.Unlock()
	m.registration = nil
}

func (r *Registration) tell(sender *Who) error {
	pidfd, err := unix.PidfdOpen(int(r.Who.GetPid()), 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	if inode, _ := sys.Inode(pidfd); inode != r.Process {
		return unix.ESRCH
	}
	switch {
	case r.How == sigevThread && sender == nil:
		return r.sendCookie(pidfd, removed)
	case r.How == sigevThread:
		return r.sendCookie(pidfd, wokenUp)
	case r.How == sigevNone || sender == nil:
		return nil
	}
	// In its own name: it may have become a program that it has no right to signal.
	info := sys.Siginfo{Signal: unix.Signal(r.Signal), Code: siMesgq, PID: sender.Pid, UID: sender.Uid, Value: r.Value}
	if _, e := execute(r.Who, sys.Call{Nr: unix.SYS_PIDFD_SEND_SIGNAL,
		Args: [6]uint64{uint64(pidfd), uint64(r.Signal)},
		Mem:  []sys.Memory{{Arg: 2, Data: info.Append(nil)}}}); e != 0 {
		return e
	}
	return nil
}

// sendCookie has the netlink socket of a process send the cookie to itself.
func (r *Registration) sendCookie(pidfd int, code byte) error {
	closed := errors.New("the process has closed its netlink socket")
	if st, err := statOf(int(r.Who.GetPid()), r.Signal); err != nil || st.Ino != r.Socket {
		return closed
	}
	fd, err := unix.PidfdGetfd(pidfd, int(r.Signal), 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	name, _ := unix.Getsockname(fd)
	own, ok := name.(*unix.SockaddrNetlink)
	if inode, _ := sys.Inode(fd); inode != r.Socket || !ok || own.Pid == 0 { // 0 is the kernel, which would obey root
		return closed
	}
	return unix.Sendto(fd, append(r.Cookie[:cookieSize-1], code), unix.MSG_DONTWAIT,
		&unix.SockaddrNetlink{Family: unix.AF_NETLINK, Pid: own.Pid})
}
