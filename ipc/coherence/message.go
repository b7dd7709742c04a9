package coherence

import "ssi/internal/id"

// PageSize is the bytes of a Page.
const PageSize = 4096

// Page is the number of one in its object.
type Page uint64

// Access is what a node may do with a page; each includes those before.
type Access uint8

// The kinds of access.
const (
	None Access = iota
	Read
	Write
)

// Kind is that of a Message. Its numbers go between nodes.
type Kind uint8

// From a member to the home, and what Message.N is.
const (
	Join   Kind = iota + 1 // nothing
	Leave                  // nothing; it has no pages
	Want                   // a page, for Access
	Yield                  // a page: the answer to Recall. Access is what it had; with Write comes Data
	Return                 // a page that it could write, and its Data: nobody has asked for it
	Resize                 // bytes
	Grow                   // bytes: as Resize, unless there are more
	Sized                  // nothing: the answer to Size
	Lose                   // a page that it could write, and cannot read any more
)

// From the home to a member.
const (
	Joined  Kind = iota + 32 // bytes
	Grant                    // a page, for Access, and its Data; None: it cannot be had
	Recall                   // a page, of which it may keep Access
	Size                     // bytes
	Resized                  // nothing: the answer to Resize and Grow
)

// Message is what a home and a member say about one object.
type Message struct {
	Kind   Kind
	Access Access
	N      uint64
	Data   []byte // the start of a page; zeros follow. It is good during the call only
}

// Memory is the copy of an object on one node.
type Memory interface {
	Send(to id.Node, m Message)
	// Stop prepares for giving up some of the access that the node has: nobody writes the page any more. If it says
	// false, it is asked again at Retry.
	Stop(p Page, has Access) bool
	// Get is the data of a page that nobody writes, unless that cannot be read.
	Get(Page) (data []byte, ok bool)
	// Leaves notes at the home that another node is about to have the only copy of a page. If that fails it stays.
	Leaves(Page) bool
	// Put stores a page that was dropped or never there, and reports whether there was room.
	Put(p Page, data []byte) bool
	// Drop forgets a page: nobody reads it any more.
	Drop(Page)
	// Truncate sets the size in bytes.
	Truncate(size uint64)
	// Arrived answers Want; without ok the page cannot be had. It may answer an earlier Want, for less.
	Arrived(p Page, ok bool)
	// Resized answers the eldest Resize.
	Resized()
}

// Party is a Home or a Member.
type Party interface {
	Access(Page) Access
	// Want asks for more access than the node has.
	Want(Page, Access)
	// Resize sets the size on all nodes; with grow, only if that is more.
	Resize(size uint64, grow bool)
	Receive(from id.Node, m Message)
	// Retry goes on with what Memory.Stop has put off.
	Retry()
}

// Pages is how many a size takes.
func Pages(size uint64) Page { return Page(size/PageSize + min(size%PageSize, 1)) }

func resizeKind(grow bool) Kind {
	if grow {
		return Grow
	}
	return Resize
}
