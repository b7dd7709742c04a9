package rpc

// Sharing is the feature that keeps open files and directories coherent where the kernel does not ask: sizes, shared
// mappings and the paths of directories.
const Sharing Features = 1 << 4

// The operations of Sharing, each with its fields, and after the colon with those of its answer.
//
// Grown, Reowned, FindOwner and RevokeOpens are broadcasts. The server forwards each as the only event of a News, with
// a new Tag and an entry for File, and answers when all recipients have acknowledged it.
const (
	// Grown (File: an entry) gives the size of a file to the other nodes that have it open.
	Grown Op = iota + 64
	// Reowned (File: an entry) gives the owner and mode of a file to the other nodes that have its inode.
	Reowned
	// FindOwner (File, Offset: an entry, Count) counts the other nodes on which the thread with the ID Offset may hold
	// a robust mutex.
	FindOwner
	// Acknowledge (Offset, Length) acknowledges the event with the Tag Offset. Length is 1 for yes. It has no answer.
	Acknowledge
	// MarkDirty (File, Use, Flags) announces that the client's kernel may store into pages of the file.
	MarkDirty
	// MarkClean (File) ends MarkDirty: all stores have been sent. It has no answer.
	MarkClean
	// Reopen (File) clears Damaged. It fails with EIO while the file has an open that is not revoked.
	Reopen
	// Locate (File: entries) returns the path of a directory, one entry for each name below the root.
	Locate
	// RevokeOpens (File) asks all nodes that have a Damaged file open, including the sender, to fail those opens
	// permanently. A node answers yes if it cannot. If none does, the damage ends.
	RevokeOpens
)

// Abandoned in the Flags of MarkDirty makes the file Damaged: a program has left an update of it incomplete.
const Abandoned = 1

// The traits of Sharing.
const (
	// MarkedDirty comes with a write token that counts as MarkDirty.
	MarkedDirty Traits = 1 << (iota + 4)
	// Damaged is a file whose mapping may have lost stores in the death of a node.
	Damaged
)
