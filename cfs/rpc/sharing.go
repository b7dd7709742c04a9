package rpc

// Sharing is the feature that keeps open files and directories coherent where the kernel does not ask: sizes, shared
// mappings and the paths of directories.
const Sharing Features = 1 << 4

// The operations of Sharing, each with its fields, and after the colon with those of its answer.
const (
	// Grown (File: an entry) is answered once all other nodes that have the file open know its size. The server sends
	// each of them an event Grown with File, Length and Tag.
	Grown Op = iota + 64
	// SizeSet (Offset) acknowledges the event Grown with that Tag. It has no answer.
	SizeSet
	// MarkDirty (File, Use) announces that the client's kernel may store into pages of the file.
	MarkDirty
	// MarkClean (File) ends MarkDirty: all stores have been sent. It has no answer.
	MarkClean
	// Reopen (File) clears Damaged. It fails with EIO while any node has the file open.
	Reopen
	// Locate (File: entries) returns the path of a directory, one entry for each name below the root.
	Locate
)

// The traits of Sharing.
const (
	// MarkedDirty comes with a write token that counts as MarkDirty.
	MarkedDirty Traits = 1 << (iota + 4)
	// Damaged is a file whose mapping may have lost stores in the death of a node.
	Damaged
)
