package mqueue

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/ipc/names"
)

const (
	// findTime is how long a name is looked for.
	findTime = time.Minute
	// maxOpenTries is how often mq_open(2) looks up a name that keeps disappearing.
	maxOpenTries = 600
)

// validName reports whether a name, without its slash, can be that of a queue.
func validName(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= unix.NAME_MAX &&
		!strings.ContainsAny(name, "/\x00")
}

// shared is the name that a call is about, and its caller. ok is false if the call is the kernel's alone, which also
// knows the errors of what is no name.
func (q *Queues) shared(ctx context.Context, c *gate.Call) (name string, who *Who, ok bool) {
	name, e := c.String(c.Args[0], unix.NAME_MAX+1)
	caller, ok := c.Caller()
	return name, forFiles(caller), e == 0 && ok && validName(name) && !c.LocalView() && q.begun(ctx)
}

// interrupted reports whether the previous daemon may have executed a call of open or unlink.
func (q *Queues) interrupted(c *gate.Call) bool { return c.Again && !q.host.HandedOver }

// open is mq_open(2).
func (q *Queues) open(ctx context.Context, c *gate.Call) {
	name, who, ok := q.shared(ctx, c)
	if !ok || c.Args[3] != 0 && c.Read(c.Args[3], make([]byte, attrSize)) != 0 {
		return
	}
	defer q.host.Sections.Enter(c.Aside)()
	e, tries := unix.ENOENT, 0
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		// ENOENT means that the queue was removed after it was found.
		if e, tries = q.tryOpen(ctx, c, name, who), tries+1; e != unix.ENOENT || tries == maxOpenTries {
			break
		}
	}
	if e != 0 && ctx.Err() == nil {
		c.Fail(e)
	}
}

// tryOpen answers the call, or returns an error.
func (q *Queues) tryOpen(ctx context.Context, c *gate.Call, name string, who *Who) unix.Errno {
	const exclusive = unix.O_CREAT | unix.O_EXCL
	flags := int(c.Int(1))
	found, release, err := names.Found{}, func() {}, error(nil)
	if flags&unix.O_CREAT != 0 {
		found, release, err = q.names.Claim(ctx, name)
	} else {
		found, err = q.names.Find(ctx, name)
	}
	if err != nil {
		q.host.Log.Warn("cannot look up a message queue", "op", "mqueue", "name", name, "err", err)
		return unix.EIO
	}
	defer release()
	switch {
	case found.Node == q.host.Self && flags&exclusive == exclusive && q.interrupted(c):
		return unix.EIO // an earlier life of the role may have made it
	case found.Node != 0 && flags&exclusive == exclusive:
		return unix.EEXIST
	case (found.Node == q.host.Self || found.Node == 0 && flags&unix.O_CREAT != 0) && q.openHere(c, name, who):
	case found.Node == 0 && flags&unix.O_CREAT != 0:
		c.ContinueUntil(ctx, gate.NoLimit, func() bool { // so the kernel charges and judges the caller itself
			_, made := q.home.inodeOf(name)
			return made
		})
	case found.Node == 0 || found.Node == q.host.Self:
		c.Continue()
	default:
		m, e := q.newMirror(ctx, found.Node, who.Uid, &Request{Op: Op_OPEN, Who: who, Name: []byte(name),
			Access: uint32(flags & unix.O_ACCMODE)})
		if e != 0 && m != nil && m.life.Err() != nil {
			return unix.ENOENT
		} else if e != 0 {
			return e
		}
		defer m.await(0)
		return m.give(c, flags&unix.O_NONBLOCK)
	}
	return 0
}

// openHere answers a call for a queue of this kernel with a descriptor that the caller can move with (call.OwnQueue).
// If it reports false, that is left to the kernel, which also knows the errors.
func (q *Queues) openHere(c *gate.Call, name string, who *Who) bool {
	caller, _ := c.Caller()
	give, release := c.Reserve(caller.PID, call.FirstOwnQueue(q.host.Self), call.QueueNumbers)
	if give == nil {
		return false
	}
	defer release()
	open := sys.Call{Nr: unix.SYS_MQ_OPEN, Args: [6]uint64{1: c.Args[1], 2: c.Args[2]},
		Mem: []sys.Memory{{Arg: 0, Data: append([]byte(name), 0)}}}
	if c.Args[3] != 0 {
		open.Mem = append(open.Mem, sys.Memory{Arg: 3, Data: make([]byte, attrSize)})
	}
	status, _ := proc.File(c.TID, "status") // else there is no umask
	umask, err := strconv.ParseUint(string(proc.Field(status, "Umask")), 8, 32)
	limits, failed := proc.LimitsOf(c.TID)
	if err != nil || failed != nil || c.Args[3] != 0 && c.Read(c.Args[3], open.Mem[1].Data) != 0 || !c.Waits() {
		return false
	}
	most := binary.NativeEndian.AppendUint64(nil, limits[unix.RLIMIT_MSGQUEUE].Cur)
	calls := []sys.Call{
		{Nr: unix.SYS_UNSHARE, Args: [6]uint64{unix.CLONE_FS}}, {Nr: unix.SYS_UMASK, Args: [6]uint64{umask}},
		// It fails only if the limit of this process is lower.
		{Nr: unix.SYS_PRLIMIT64, Args: [6]uint64{0, unix.RLIMIT_MSGQUEUE},
			Mem: []sys.Memory{{Arg: 2, Data: append(most, most...)}}},
		open,
	}
	_ = sys.Deputize(who.identity(), calls)
	if calls[3].Ret <= 0 { // 0: it was not begun, for this process has that descriptor
		return false
	}
	opened := queue{os.NewFile(uintptr(calls[3].Ret), "queue"), int(calls[3].Ret)}
	give(opened.file, true)
	q.home.mu.Lock()
	defer q.home.mu.Unlock()
	q.home.close(opened)
	return true
}

// newMirror makes one, and by r its handle. It is awaited. The FIFO is first: by that the next life of the role
// finds the handle.
func (q *Queues) newMirror(ctx context.Context, home id.Node, user uint32, r *Request) (*mirror, unix.Errno) {
	m := &mirror{home: home, user: user, handle: rand.Text(), awaited: time.Now().Add(gate.NoLimit)}
	err := unix.Mkfifo(m.path(), 0o600)
	if err == nil {
		err = q.add(m)
	}
	if err != nil {
		_ = os.Remove(m.path())
		return nil, unix.ENFILE
	}
	_, e := m.ask(ctx, r)
	if e != 0 {
		m.await(0)
	} else {
		m.await(2 * findTime)
	}
	return m, e
}

// give answers a call with a descriptor of it.
func (m *mirror) give(c *gate.Call, flags int) unix.Errno {
	fd, err := unix.Open(m.path(), unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return unix.ENFILE
	}
	f := os.NewFile(uintptr(fd), "queue")
	defer func() { _ = f.Close() }()
	if err = unix.SetNonblock(fd, flags != 0); err == nil {
		err = unix.Flock(fd, unix.LOCK_SH)
	}
	if err == nil {
		c.Give(f, true) // as do_mq_open in ipc/mqueue.c, whatever the flags
	}
	return sys.Errno(err)
}

// unlink is mq_unlink(2).
func (q *Queues) unlink(ctx context.Context, c *gate.Call) {
	name, who, ok := q.shared(ctx, c)
	if !ok {
		return
	}
	defer q.host.Sections.Enter(c.Aside)()
	found, err := q.names.Find(ctx, name)
	e := unix.EIO
	switch {
	case err != nil, found.Node == 0 && q.interrupted(c): // an earlier life of the role may have removed it
	case found.Node == 0 || found.Node == q.host.Self:
		return
	default:
		inode, _ := binary.Uvarint(found.Value)
		reply, tries, _ := q.ask(ctx, found.Node, &Request{Op: Op_UNLINK, Who: who, Name: []byte(name), Inode: inode})
		if e = unix.Errno(reply.Errno); e == unix.ENOENT && tries > 1 { // by a try whose answer was lost
			e = 0
		}
	}
	if e == 0 || ctx.Err() == nil {
		c.Answer(0, e)
	}
}

// list is api.MethodQueues.
func (s *home) list(context.Context, struct{}) (api.Queues, error) {
	entries, err := os.ReadDir(ownPath(s.dir))
	all := api.Queues{Queues: []api.Queue{}}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, entry := range entries {
		var st unix.Stat_t
		q, err := openQueue(s.dir, entry.Name())
		if err != nil { // it was removed
			continue
		}
		_ = unix.Fstat(q.fd, &st) // it is open
		info := api.Queue{Name: "/" + entry.Name(), UID: st.Uid, GID: st.Gid, Mode: st.Mode & 0o7777,
			OpenOn: s.nodesOf(st.Ino)}
		info.MaxMessages, info.MessageSize, info.Messages = q.attributes()
		s.close(q)
		all.Queues = append(all.Queues, info)
	}
	return all, err
}
