package fuse

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// Terms is what a connection goes by: what its first server asks for, and then what the kernel granted of that. They
// hold as long as the connection, so who keeps its descriptor for a later server keeps them with it, in any encoding.
type Terms struct {
	Minor    uint32 // of the protocol, 7; it is not asked for
	MaxWrite uint32 // bytes of a Write; MinWrite at least, and the kernel takes 1 MiB at most
	// how many requests the kernel sends that nobody waits for, such as those to read ahead; 0: as it likes
	Background uint16
	Flags      Flags
}

// MinWrite is the least that MaxWrite can be.
const MinWrite = 4096

// Flags are what a file system can do, or wants of the kernel (FUSE_INIT flags).
type Flags uint64

// These flags are for the server to choose.
const (
	PosixLocks        Flags = 1 << 1 // it is asked for the locks of fcntl(2); else they are those of this machine
	AtomicTruncate    Flags = 1 << 3 // Open truncates
	ExportSupport     Flags = 1 << 4 // Lookup knows "." and ".."
	DontMask          Flags = 1 << 6 // the umask is for the server to apply
	FlockLocks        Flags = 1 << 10
	AutoInvalData     Flags = 1 << 12 // an mtime that changed drops the cached pages
	DoReaddirPlus     Flags = 1 << 13
	AutoReaddirPlus   Flags = 1 << 14 // only where lookups follow
	AsyncDirect       Flags = 1 << 15
	WritebackCache    Flags = 1 << 16 // the kernel writes later, and knows size and mtime better
	ParallelDirops    Flags = 1 << 18
	PosixACL          Flags = 1 << 20
	CacheSymlinks     Flags = 1 << 23 // where a link leads is asked for once
	ExplicitInvalData Flags = 1 << 25 // cached pages stay until Invalidate
	HandleKillpriv    Flags = 1 << 28 // the server takes set-user-ID and set-group-ID away when it is told to
	SetxattrExt       Flags = 1 << 29 // XattrIn has KillSGID
	MapDirect         Flags = 1 << 36 // files that are OpenDirect can be mapped as shared
	Passthrough       Flags = 1 << 37 // Conn.Back
	AllowIDMap        Flags = 1 << 40

	asyncRead Flags = 1 << 0
	bigWrites Flags = 1 << 5
	maxPages  Flags = 1 << 22
	initExt   Flags = 1 << 30
	hasExpire Flags = 1 << 35
	hasResend Flags = 1 << 39
	always          = asyncRead | bigWrites | maxPages | initExt | hasExpire | hasResend
)

const (
	major = 7
	minor = 45 // of Linux 6.18. A kernel that knows less uses less
	// headRoom is for what stands before the data of a Write, or with the value of an attribute.
	headRoom = 4096
	// listPages is how long a listing may be, whatever MaxWrite is.
	listPages = 32
)

// Terms is what was agreed on.
func (c *Conn) Terms() Terms { return c.terms }

// Resends reports whether the kernel knows Resend, as Linux 6.9 does.
func (t Terms) Resends() bool { return t.Flags&hasResend != 0 }

// agree answers the first request of a new connection, which is for op.
func (c *Conn) agree(op Op, answer func(f fields, m message) message) error {
	b, err := c.receive(c.newBuffer())
	if err != nil {
		return err
	}
	r, ok := parse(b, 0)
	f := fields(b[inHeaderLen:])
	if !ok || r.Op != op || len(f) < 16 || f.u32() != major {
		return fmt.Errorf("unexpected first request from the kernel, % x: %w", b, unix.EPROTO)
	}
	c.terms.Minor = min(f.u32(), minor)
	m := answer(f, begin().u32(major, c.terms.Minor))
	m.head(r.id, 0, 0)
	return c.send(m)
}

// agreeFS answers FUSE_INIT.
func (c *Conn) agreeFS(f fields, m message) message {
	t := &c.terms
	ahead, offered := f.u32(), Flags(f.u32())
	if offered&initExt != 0 && len(f) >= 4 {
		offered |= Flags(f.u32()) << 32
	}
	t.MaxWrite = max(t.MaxWrite, MinWrite)
	t.Flags = (t.Flags | always) & offered
	depth := uint32(0)
	if t.Flags&Passthrough != 0 {
		depth = 1
	}
	const nanosecond = 1
	pages := max(listPages, (t.MaxWrite+4095)/4096)
	m = m.u32(ahead, uint32(t.Flags))
	m = m.u16(t.Background, t.Background/4*3) // from the second on, the kernel reads less ahead
	m = m.u32(t.MaxWrite, nanosecond).u16(uint16(pages), 0).u32(uint32(t.Flags>>32), depth)
	return append(m, make([]byte, 24)...)
}
