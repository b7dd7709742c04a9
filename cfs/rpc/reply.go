package rpc

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/token"
)

// Kind is what a Reply is.
type Kind uint8

// The kinds.
const (
	Answer Kind = iota + 1 // to the request with its Tag
	Done                   // the answer to the change with this stamp
	Revoke                 // of the file of its entry the client may keep that Token, and is to Release
	News                   // has what all replies have, and perhaps Events
)

// Forgotten is the Errno of a change that comes again, if the server does not know any more whether it has failed.
const Forgotten = unix.ENOTRECOVERABLE

// Reply is a message of the server.
type Reply struct {
	Kind  Kind
	Tag   uint64
	Errno unix.Errno

	Clock  uint64 // the greatest stamp of any change
	Stable uint64 // this client's changes up to this stamp are on the disk
	Credit uint64 // so many bytes of its changes will find room, and need not be waited for

	Count uint64
	Lock  lock.Lock
	// Entries of Acquire are the file, and for a directory the names that others have changed since the version in
	// the request. Count is 1 if these are all, or if Data is the Block that was wanted of a regular file.
	Entries []Entry
	// Events are changes of other nodes, and their Closed, without Data. Length is the links that are left of a file
	// which has lost a name. A Release asks to let go of the removed directory File.
	Events []Request
	Data   []byte
	Frame  []byte // is not sent: what Data lies in, for a Pool
}

// Entry is a file, or a name.
type Entry struct {
	Name  string
	File  Handle // "": no such name, or "." or ".."
	Attr  Attr
	Next  uint64     // List: the Offset that goes on after it
	Token token.Mode // the client holds that from now on; None: as before
	// These come with a Token, and with Stat. Without a token, Others in a listing is only a hint, and may be missing.
	Traits Traits
	Others Use // of other nodes
}

// Traits is what a client must know of a file to answer for it.
type Traits uint8

// The bits of Traits.
const (
	HasXattrs Traits = 1 << iota
	// Unusual is a file whose changes only the server can foresee: it is immutable or the like, or a directory with a
	// default ACL.
	Unusual
)

// Attr is what stat(2) tells.
type Attr struct {
	Ino, Size, Blocks           uint64
	Atime, Mtime, Ctime         time.Time
	Mode, Nlink, UID, GID, Rdev uint32
	Version                     uint64 // of a directory: how far the server's history of names had come
}

func (r *Reply) code(c *coder) {
	number(c, &r.Kind)
	number(c, &r.Tag, &r.Clock, &r.Stable, &r.Credit, &r.Count)
	number(c, &r.Errno)
	c.lock(&r.Lock)
	list(c, &r.Entries, func(e *Entry) {
		a := &e.Attr
		c.texts(&e.Name, &e.File)
		number(c, &e.Next, &a.Ino, &a.Size, &a.Blocks, &a.Version)
		c.times(&a.Atime, &a.Mtime, &a.Ctime)
		number(c, &a.Mode, &a.Nlink, &a.UID, &a.GID, &a.Rdev)
		number(c, &e.Token)
		number(c, &e.Traits)
		number(c, &e.Others)
	})
	list(c, &r.Events, func(e *Request) { e.code(c) })
}

// Append appends the reply to b, but for its Data, which is to follow.
func (r *Reply) Append(b []byte) []byte {
	c := coder{out: b}
	r.code(&c)
	return c.out
}

// DecodeReply is the reverse of Append. Data lies in b.
func DecodeReply(b []byte) (*Reply, error) {
	r, c := &Reply{}, decoder(b)
	r.code(c)
	r.Data = c.in.B
	return r, c.err()
}
