package rpc

import (
	"time"

	"ssi/cfs/lock"
	"ssi/cfs/token"
)

const (
	// Version is that of the protocol.
	Version = 1
	// MaxData is how many bytes one request reads or writes.
	MaxData = 1 << 20
	// Block is how many bytes of a file may come with its token.
	Block = 16 << 10
	// MaxList is how many names, claims or entries a message has.
	MaxList = 1024
	// MaxName is how many bytes a name has (NAME_MAX).
	MaxName = 255
	// StateDir is the name in the root of an export that is the server's own.
	StateDir = ".cfs"
)

// Handle names an inode for as long as it exists, on any server of its file system. Its first byte is the type of
// the file, as S_IFMT>>12; the rest is the server's business.
type Handle = string

// Type is that of a file, as in st_mode.
func Type(h Handle) uint32 {
	if h == "" {
		return 0
	}
	return uint32(h[0]) << 12
}

// Op is what a Request asks for.
type Op uint8

// The operations, each with its fields, and after the colon with those of its answer.
const (
	Hello Op = iota + 1 // Offset (the session), Length (Version), Flags (Resume): the root; Count (its boot)
	Claim               // Claims; no answer
	Ready               // the changes so far were replayed, the claims are complete
	Leave               // the session ends

	Acquire // File, Token, Offset (Attr.Version as last seen, or the end of a wanted Block): see Reply.Entries
	Release // File, Token (what is kept), Use; no answer
	Closed  // File, Parent, ToName: it was open to write; no answer

	// These need a token of File.

	Stat      // an entry
	Lookup    // Names: an entry for each
	List      // Offset, Length (entries at most): entries; Count is 1 at the end
	Read      // Offset, Length: Data
	Seek      // Offset, Flags (whence): Count
	Readlink  // Data
	Getxattr  // Name: Data
	Listxattr // Data

	Fsync    // File, Flags (1: fdatasync), Length (Confirms), Offset, Time, Atime: Count identifies a loss
	Sync     // all changes so far become stable: Count identifies the latest loss in the file system, if any
	Statfs   // Flags (FlushEvents): Data, a unix.Statfs_t
	Reserve  // Mode (the type), Length: up to so many entries of spare inodes
	TestLock // File, Lock: Lock
	SetLock  // File, Lock, UID, Flags (Wait, Granted, or Inherit with Offset)
	Cancel   // Offset (the Tag of a SetLock that waits); no answer
	Report   // Data, an api.CFSServer in JSON
	Who      // Name (a path): Data, a list of api.CFSUser in JSON

	// The changes need write tokens of all files that they name. Their answers have an entry for each of these,
	// which an Acknowledged change may lack if the next request changes that file too.
	// Those of a single inode have Parent and ToName, where the client has last seen it, for who watches there.

	Write       // File, Offset, Data, Time, UID: Count
	Setattr     // File, Flags (SetMode...), Mode, UID, GID, Length, Atime, Time
	Fallocate   // File, Flags (its mode), Offset, Length, Time, UID
	Setxattr    // File, Name, Data, Flags, UID
	Removexattr // File, Name
	// Create makes Name in Dir, or without one a file that Link can name. With File, that spare inode is taken, whose
	// name is ToName; else Flags is the umask, and Data where a symbolic link leads. Mode, UID, GID, Rdev, Time.
	Create
	Link   // File, Dir, Name, Time
	Unlink // File, Dir, Name, Time; a directory, too
	Rename // File, Dir, Name, ToDir, ToName, Other (what ToName leads to), Flags (of renameat2), Time
)

// Changes reports whether the operation is a change.
func (o Op) Changes() bool { return o >= Write && o <= Rename }

// Names reports whether it changes names.
func (o Op) Names() bool { return o >= Create && o <= Rename }

// Flags of Hello and SetLock.
const (
	Resume = 1 // a server has welcomed this session before; ESTALE says that it is evicted since
	Wait   = 1
	// Inherit asks for a lock beside the one that has the PID Offset.
	Inherit = 2
	// Granted reports a lock that the client has set or removed by itself; see LocalLocks. It has no answer.
	Granted = 4
)

// FlushEvents makes a Statfs ask only for the events that the server has gathered, which precede the empty reply. The
// server of release e6d5524d ignores it.
const FlushEvents = 1

// Confirms is the Length of an Fsync whose Offset identifies the last loss that the client knows for the file. The
// server repeats its report until then. Without Confirms it reports a loss once.
const Confirms = 1

// Acknowledged is the Use of a change whose system call does not wait for the reply. Its failure is a loss.
const Acknowledged Use = 1 << 7

// What Setattr sets.
const (
	SetMode = 1 << iota
	SetUID
	SetGID
	SetSize
	SetAtime
	SetMtime
)

// Use is what a node has to do with a file.
type Use uint8

// The bits of a Use.
const (
	Open Use = 1 << iota
	Writing
	Executing
	Known // its kernel has the inode, and so somebody may watch it, or be in a directory
)

// Request is a message of a client.
type Request struct {
	Op Op
	// Tag comes back in the answer. That of a change is its stamp: a Lamport clock, greater than that of every change
	// before it on this node, and than every Reply.Clock that it has seen.
	Tag                     uint64
	File, Dir, ToDir, Other Handle
	Parent                  Handle
	Name, ToName            string
	Token                   token.Mode
	Use                     Use
	Offset, Length          uint64
	Flags                   uint32
	Mode, UID, GID, Rdev    uint32
	Time, Atime             time.Time // Time becomes the mtime
	Lock                    lock.Lock
	Names                   []string
	Claims                  []Held
	Data                    []byte
}

// Files are those that a change names.
func (r *Request) Files() []Handle {
	files := make([]Handle, 0, 4)
	for _, h := range [...]Handle{r.File, r.Other, r.Dir} {
		if h != "" {
			files = append(files, h)
		}
	}
	if r.ToDir != "" && r.ToDir != r.Dir {
		files = append(files, r.ToDir)
	}
	return files
}

// Held is what a client claims of a file: a token and a use, or one lock.
type Held struct {
	File  Handle
	Token token.Mode
	Use   Use
	Lock  lock.Lock
}

func (r *Request) code(c *coder) {
	number(c, &r.Op)
	number(c, &r.Tag)
	c.texts(&r.File, &r.Dir, &r.ToDir, &r.Other, &r.Parent, &r.Name, &r.ToName)
	number(c, &r.Token)
	number(c, &r.Use)
	number(c, &r.Offset, &r.Length)
	number(c, &r.Flags, &r.Mode, &r.UID, &r.GID, &r.Rdev)
	c.times(&r.Time, &r.Atime)
	c.lock(&r.Lock)
	list(c, &r.Names, func(name *string) { c.texts(name) })
	list(c, &r.Claims, func(h *Held) {
		c.texts(&h.File)
		number(c, &h.Token)
		number(c, &h.Use)
		c.lock(&h.Lock)
	})
}

// Append appends the request to b, but for its Data, which is to follow.
func (r *Request) Append(b []byte) []byte {
	c := coder{out: b}
	r.code(&c)
	return c.out
}

// DecodeRequest is the reverse of Append. Data lies in b.
func DecodeRequest(b []byte) (*Request, error) {
	r, c := &Request{}, decoder(b)
	r.code(c)
	r.Data = c.in.B
	return r, c.err()
}
