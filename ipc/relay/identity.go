package relay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

// nobody is the user and the group of who is not known (overflowuid of proc_sys_kernel(5)).
const nobody = 65534

// Nobody is that identity.
func Nobody() sys.Identity { return identityFromWire(nil) }

func identityToWire(who sys.Identity) *relaypb.Identity {
	return &relaypb.Identity{Pid: int32(who.PID), Uid: who.EUID, Gid: who.EGID, Groups: who.Groups, Caps: who.Caps}
}

func identityFromWire(who *relaypb.Identity) sys.Identity {
	if who == nil {
		who = &relaypb.Identity{Uid: nobody, Gid: nobody}
	}
	return sys.Identity{PID: int(who.Pid), UID: who.Uid, EUID: who.Uid, GID: who.Gid, EGID: who.Gid,
		Groups: who.Groups, Caps: who.Caps}
}

// PeerOf is who has connected a socket of unix(7), or has listened for it; without capabilities. With an error it is
// nobody.
func PeerOf(fd int) (sys.Identity, error) {
	c, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return Nobody(), fmt.Errorf("SO_PEERCRED: %w", err)
	}
	groups, err := sys.PeerGroups(fd)
	if err != nil {
		return Nobody(), err
	}
	return identityFromWire(&relaypb.Identity{Pid: c.Pid, Uid: c.Uid, Gid: c.Gid, Groups: groups}), nil
}

// Connect makes a socket of unix(7) for a call, and connects it as c.Who. The name is a path in the daemon's mounts,
// or abstract after "@". It does not wait: EAGAIN says that the backlog is full.
func Connect(c Call, name string) (int, error) {
	fd, err := c.Setup.Socket(unix.AF_UNIX, c.Type)
	if err != nil {
		return -1, err
	}
	var kept *errands
	if c.Setup != nil {
		kept = &c.Setup.relay.errands
	}
	if kept.connect(c.Who, fd, name) {
		return fd, nil
	}
	address := addressOf(name)
	if _, err = as(c.Who, sys.Call{Nr: unix.SYS_CONNECT, Args: [6]uint64{uint64(fd), 0, uint64(len(address))},
		Mem: []sys.Memory{{Arg: 1, Data: address}}}); err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// Listen is listen(2) as who, whom those that connect take for their peer from then on. It may be called again.
func Listen(who sys.Identity, fd, backlog int) error {
	_, err := as(who, sys.Call{Nr: unix.SYS_LISTEN, Args: [6]uint64{uint64(fd), uint64(backlog)}})
	return err
}

// PathOf is a path of the file that a descriptor of the role leads to, for Connect.
func PathOf(fd int) string { return fmt.Sprintf(pathFormat, fd) }

const pathFormat = "/proc/self/fd/%d"

// as has a deputy make a call.
func as(who sys.Identity, call sys.Call) (int, error) {
	runtime.LockOSThread() // else this thread might become a tracer, which waits for all of its children
	defer runtime.UnlockOSThread()
	calls := []sys.Call{call}
	if err := sys.Deputize(who, calls); err != nil {
		return 0, err
	} else if e := calls[0].Errno(); e != 0 {
		return 0, e
	}
	return int(calls[0].Ret), nil
}

// addressOf is a struct sockaddr_un; nothing for no name.
func addressOf(name string) []byte {
	if name == "" {
		return nil
	}
	address := append(binary.NativeEndian.AppendUint16(nil, unix.AF_UNIX), name...)
	if name[0] == '@' {
		address[2] = 0
	}
	return address
}

// voice sends messages as a process of another node (SCM_CREDENTIALS). The kernel takes only a PID that a process has
// here. So a deputy with that PID sends the first message, which is where programs look, and those after it have the
// sender's user and group with the PID of the role.
type voice struct {
	who  sys.Identity
	oob  []byte // its credentials
	far  bool   // no process has its PID here
	said bool

	direct bool // it uses no deputy, whose PID a process that is migrating to this node may need
}

func (v *voice) become(who *relaypb.Identity) {
	if now := identityFromWire(who); v.oob == nil || now.PID != v.who.PID || now.UID != v.who.UID ||
		now.GID != v.who.GID {
		*v = voice{who: now, direct: v.direct}
		v.claim(now.PID)
	}
}

func (v *voice) claim(pid int) {
	v.oob = unix.UnixCredentials(&unix.Ucred{Pid: int32(pid), Uid: v.who.UID, Gid: v.who.GID})
}

// send is sendmsg(2) that does not wait; to is "" for a socket that is connected. j may be nil.
func (v *voice) send(j *journal.Journal, fd int, data []byte, files []int, to string) (int, error) {
	n, err := v.try(j, fd, data, files, to)
	if errors.Is(err, unix.ESRCH) && !v.far {
		v.far = true
		v.claim(unix.Getpid())
		n, err = v.try(j, fd, data, files, to)
	}
	if errors.Is(err, unix.EMSGSIZE) { // the sender has asked for a larger buffer
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, len(data))
		return v.try(j, fd, data, files, to)
	}
	return n, err
}

func (v *voice) try(j *journal.Journal, fd int, data []byte, files []int, to string) (n int, err error) {
	const flags = unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL
	if v.far && !v.said && !v.direct && len(files) == 0 && v.who.PID != 0 {
		address := addressOf(to)
		call := sys.Call{Nr: unix.SYS_SENDTO, Mem: []sys.Memory{{Arg: 1, Data: data}},
			Args: [6]uint64{uint64(fd), 0, uint64(len(data)), flags, 0, uint64(len(address))}}
		if to != "" {
			call.Mem = append(call.Mem, sys.Memory{Arg: 4, Data: address})
		}
		if j != nil {
			n, err = j.WriteAs(v.who, call)
		} else {
			n, err = as(v.who, call)
		}
		if v.said = !errors.Is(err, unix.EAGAIN); !errors.Is(err, unix.EACCES) { // it has lost its groups on the way
			return n, err
		}
	}
	oob := v.oob
	if len(files) > 0 {
		oob = append(unix.UnixRights(files...), oob...)
	}
	return j.Send(fd, data, oob, addressOf(to), flags)
}

// heard is what comes with a message.
type heard struct {
	sender unix.Ucred // PID 0: not known
	files  []int
}

// hear takes it apart.
func hear(oob []byte) heard {
	h, pidfds := parseControl(oob)
	usock.CloseAll(pidfds)
	return h
}

// hearStale is hear for a message that an earlier daemon received. Its files are -1.
func hearStale(oob []byte) heard {
	h, _ := parseControl(oob)
	return heard{h.sender, slices.Repeat([]int{-1}, len(h.files))}
}

func parseControl(oob []byte) (h heard, pidfds []int) {
	for len(oob) > 0 {
		header, data, rest, err := unix.ParseOneSocketControlMessage(oob)
		if oob = rest; err != nil {
			break
		}
		m := unix.SocketControlMessage{Header: header, Data: data}
		switch header.Type {
		case unix.SCM_CREDENTIALS:
			if c, err := unix.ParseUnixCredentials(&m); err == nil {
				h.sender = *c
			}
		case unix.SCM_RIGHTS:
			files, _ := unix.ParseUnixRights(&m)
			h.files = append(h.files, files...)
		case unix.SCM_PIDFD: // a program has asked for that, on a socket that it has passed on
			pidfds = append(pidfds, int(binary.NativeEndian.Uint32(data)))
		}
	}
	return h, pidfds
}

func senderToWire(c unix.Ucred) *relaypb.Identity {
	return &relaypb.Identity{Pid: c.Pid, Uid: c.Uid, Gid: c.Gid}
}
