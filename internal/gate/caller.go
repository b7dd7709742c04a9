package gate

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/proc"
)

// maxStatus is above the size of /proc/TID/status: MaxGroups groups of at most 11
// bytes, and what else is in it.
const maxStatus = call.MaxGroups*11 + 8192

// firstStatus is room for nearly all of them.
const firstStatus = 4096

var errStatus = errors.New("malformed /proc/PID/status")

// identities tells who calls. What it tells of a thread is of the caller of a
// notification only if that is still valid after.
type identities struct {
	node    id.Node
	proc    *os.File        // the directory /proc
	dir     int             // of proc
	own     proc.Privileges // of this process
	pidNS   uint64          // the inode of its PID namespace
	userNS  string          // its user namespace, as links say it
	forDesk bool            // files has all its descriptors
	given   atomic.Uint64   // descriptors; see number
	buffers sync.Pool       // *[firstStatus]byte
}

func newIdentities(node id.Node) (*identities, error) {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	d := &identities{node: node, proc: dir, dir: int(dir.Fd())}
	if d.own, err = proc.PrivilegesOf(os.Getpid()); err == nil {
		d.userNS = fmt.Sprintf("user:[%d]", d.own.UserNS)
		d.pidNS, err = d.namespace("self/ns/pid")
	}
	if err != nil {
		_ = dir.Close()
		return nil, err
	}
	return d, nil
}

func (d *identities) close() error { return d.proc.Close() }

func (d *identities) namespace(path string) (inode uint64, err error) {
	var st unix.Stat_t
	if err := unix.Fstatat(d.dir, path, &st, 0); err != nil {
		return 0, fmt.Errorf("namespace %s: %w", path, err)
	}
	return st.Ino, nil
}

// identity is who calls.
type identity struct {
	call.Caller
	nested bool // in a PID namespace below that of this process
	by     bound
}

// files tell the identity of a thread for as long as it lives.
type files struct {
	status     int // /proc/TID/status; 0: not open
	userNS     int // the link /proc/TID/ns/user
	dir, ipcNS int // /proc/TID and the link ns/ipc; only for a Desk
}

func (f *files) open() bool { return f.status != 0 }

func (f *files) close() {
	for _, fd := range [...]int{f.dir, f.status, f.userNS, f.ipcNS} {
		if fd > 0 {
			_ = unix.Close(fd)
		}
	}
	*f = files{}
}

// open opens those of thread tid, which must be closed.
func (d *identities) open(tid uint32, f *files) (err error) {
	task := strconv.FormatUint(uint64(tid), 10)
	open := func(name string, flags int) (fd int) {
		if err == nil {
			fd, err = unix.Openat(d.dir, task+name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		}
		return fd
	}
	f.status, f.userNS = open("/status", unix.O_RDONLY), open("/ns/user", unix.O_PATH)
	if d.forDesk {
		f.ipcNS, f.dir = open("/ns/ipc", unix.O_PATH), open("", unix.O_PATH)
	}
	if err != nil {
		f.close()
		return fmt.Errorf("identity of thread %d: %w", tid, err)
	}
	return nil
}

// of is the whole identity of thread tid, by its files.
func (d *identities) of(tid uint32, f files) (who identity, err error) {
	b, _ := d.buffers.Get().(*[firstStatus]byte)
	if b == nil {
		b = new([firstStatus]byte)
	}
	defer d.buffers.Put(b)
	status, err := readStatus(f.status, b[:])
	if err == nil {
		who.Caller, who.nested, err = parseStatus(status)
	}
	if err != nil {
		return who, fmt.Errorf("identity of thread %d: %w", tid, err)
	}
	who.Node = d.node
	if who.Caps != 0 && !who.nested {
		link, err := readLink(f.userNS, "")
		if err != nil {
			return who, fmt.Errorf("user namespace of thread %d: %w", tid, err)
		}
		if link != d.userNS {
			who.Caps = 0
		}
	}
	who.by = d.boundOf(int(tid), status)
	return who, nil
}

// once is the whole identity of thread tid, of which no files are open.
func (d *identities) once(tid uint32) (who identity, err error) {
	var f files
	if err := d.open(tid, &f); err != nil {
		return who, err
	}
	defer f.close()
	return d.of(tid, f)
}

// readStatus reads the file into b, or into more memory if it is longer: the kernel gives it in one piece.
func readStatus(fd int, b []byte) ([]byte, error) {
	for {
		n, err := unix.Pread(fd, b, 0)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return nil, err
		case n < len(b):
			return b[:n], nil
		case n == maxStatus:
			return nil, errStatus
		default:
			b = make([]byte, maxStatus)
		}
	}
}

// parseStatus reads /proc/TID/status (proc_pid_status(5)) of a thread in the PID
// namespace of that proc or below. Caps are those in the caller's own user
// namespace.
func parseStatus(b []byte) (c call.Caller, nested bool, err error) {
	p := statusParser{rest: b}
	c.PID = int32(p.field("Tgid:").number(1<<31 - 1))
	ids := p.field("Uid:")
	for _, v := range [...]*uint32{&c.UID, &c.EUID, &c.SUID, &c.FSUID} {
		*v = uint32(ids.number(1<<32 - 1))
	}
	ids = p.field("Gid:")
	for _, v := range [...]*uint32{&c.GID, &c.EGID, &c.SGID, &c.FSGID} {
		*v = uint32(ids.number(1<<32 - 1))
	}
	groups := p.field("Groups:")
	for groups.more() && len(c.Groups) <= call.MaxGroups {
		c.Groups = append(c.Groups, uint32(groups.number(1<<32-1)))
	}
	// One number for each namespace, from that of proc down to the thread's own.
	tids := p.field("NSpid:")
	c.TID = int32(tids.number(1<<31 - 1))
	nested = tids.more()
	c.PGID = int32(p.field("NSpgid:").number(1<<31 - 1))
	c.SID = int32(p.field("NSsid:").number(1<<31 - 1))
	caps := bytes.TrimSpace(p.field("CapEff:").rest)
	c.Caps, err = strconv.ParseUint(string(caps), 16, 64)
	if p.bad || err != nil || c.PID == 0 || c.TID == 0 || len(c.Groups) > call.MaxGroups {
		return call.Caller{}, false, errStatus
	}
	return c, nested, nil
}

// statusParser takes lines from the front of rest.
type statusParser struct {
	rest []byte
	bad  bool
}

// numbers is a list of decimal numbers.
type numbers struct {
	rest []byte
	bad  *bool
}

// field is what follows name, which begins a line after those taken so far.
func (p *statusParser) field(name string) *numbers {
	for len(p.rest) > 0 {
		line, rest, _ := bytes.Cut(p.rest, []byte("\n"))
		p.rest = rest
		if v, ok := bytes.CutPrefix(line, []byte(name)); ok {
			return &numbers{v, &p.bad}
		}
	}
	p.bad = true
	return &numbers{nil, &p.bad}
}

func (n *numbers) more() bool {
	n.rest = bytes.TrimLeft(n.rest, "\t ")
	return len(n.rest) > 0 && !*n.bad
}

func (n *numbers) number(most uint64) uint64 {
	if !n.more() {
		*n.bad = true
		return 0
	}
	var v uint64
	i := 0
	for ; i < len(n.rest) && n.rest[i] >= '0' && n.rest[i] <= '9' && v <= most; i++ {
		v = v*10 + uint64(n.rest[i]-'0')
	}
	if i == 0 || v > most {
		*n.bad = true
		return 0
	}
	n.rest = n.rest[i:]
	return v
}
