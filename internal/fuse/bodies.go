package fuse

import "time"

// Here are the structures of the requests, each with the operations that have it. Flags are those of the system call,
// Handle is what Opened told, and Owner that of locks, unless a comment says otherwise.

func (r *Request) fields() fields { return r.body[:] }

// GetattrIn is that of Getattr and Statx.
type GetattrIn struct {
	Open   bool // Handle is good
	Handle uint64
	Flags  uint32 // Statx, as Mask
	Mask   uint32
}

// GetattrIn is the structure of r.
func (r *Request) GetattrIn() GetattrIn {
	f := r.fields()
	flags, _ := f.u32(), f.u32()
	return GetattrIn{flags&1 != 0, f.u64(), f.u32(), f.u32()}
}

// What Setattr sets (FATTR_ flags).
const (
	SetMode = 1 << iota
	SetUID
	SetGID
	SetSize
	SetAtime
	SetMtime
	SetHandle // Handle is good
	SetAtimeNow
	SetMtimeNow
	SetOwner // Owner is good
	SetCtime
	SetKillSUIDGID // with SetSize: set-user-ID and set-group-ID go
)

// SetattrIn is that of Setattr.
type SetattrIn struct {
	Set                 uint32 // SetMode and so on
	Handle, Size, Owner uint64
	Atime, Mtime, Ctime time.Time
	Mode, UID, GID      uint32
}

// SetattrIn is the structure of r.
func (r *Request) SetattrIn() SetattrIn {
	f := r.fields()
	set, _ := f.u32(), f.u32()
	in := SetattrIn{Set: set, Handle: f.u64(), Size: f.u64(), Owner: f.u64()}
	sec := [...]int64{int64(f.u64()), int64(f.u64()), int64(f.u64())}
	in.Atime, in.Mtime, in.Ctime = time.Unix(sec[0], int64(f.u32())), time.Unix(sec[1], int64(f.u32())),
		time.Unix(sec[2], int64(f.u32()))
	in.Mode, _, in.UID, in.GID = f.u32(), f.u32(), f.u32(), f.u32()
	return in
}

// NodeIn is that of Rename and Rename2, whose Name2 is in Node, and of Link, whose Name is to lead to Node.
type NodeIn struct {
	Node  uint64
	Flags uint32
}

// NodeIn is the structure of r.
func (r *Request) NodeIn() NodeIn { f := r.fields(); return NodeIn{f.u64(), f.u32()} }

// OpenIn is that of what opens or makes a file: Open, Opendir, Create, Tmpfile, Mknod and Mkdir.
type OpenIn struct {
	Flags       uint32 // and 0x20 if it is to be executed
	Kill        bool   // with O_TRUNC: set-user-ID and set-group-ID go
	Mode, Umask uint32 // of a new one
	Rdev        uint32 // Mknod
}

// OpenIn is the structure of r.
func (r *Request) OpenIn() OpenIn {
	f := r.fields()
	switch r.Op {
	case Mkdir:
		return OpenIn{Mode: f.u32(), Umask: f.u32()}
	case Mknod:
		return OpenIn{Mode: f.u32(), Rdev: f.u32(), Umask: f.u32()}
	case Create, Tmpfile:
		return OpenIn{Flags: f.u32(), Mode: f.u32(), Umask: f.u32(), Kill: f.u32()&1 != 0}
	}
	return OpenIn{Flags: f.u32(), Kill: f.u32()&1 != 0}
}

// How a Write was meant (FUSE_WRITE_ flags).
const (
	WriteCache       = 1 << iota // from the page cache: Handle is a guess, and the caller not who wrote
	WriteOwner                   // Owner is good
	WriteKillSUIDGID             // set-user-ID and set-group-ID go
)

// ReadOwner is how a Read is meant that is not for the page cache (FUSE_READ_LOCKOWNER).
const ReadOwner = 1 << 1

// IO is that of Read, Write, Readdir, ReaddirPlus and Retrieved.
type IO struct {
	Handle, Offset uint64
	Size           uint32 // the longest answer, or the length of Input
	How            uint32 // Write: WriteCache and so on; Read: ReadOwner
	Owner          uint64
	Flags          uint32 // of the open file
}

// IO is the structure of r.
func (r *Request) IO() IO {
	f := r.fields()
	return IO{f.u64(), f.u64(), f.u32(), f.u32(), f.u64(), f.u32()}
}

// CloseIn is that of Release, Releasedir, Flush, Fsync and Fsyncdir.
type CloseIn struct {
	Handle uint64
	Flags  uint32 // Release: of the open file; Fsync: 1 is fdatasync(2)
	Unlock bool   // Release: the lock that Owner has by flock(2) ends
	Owner  uint64 // Flush: its locks by fcntl(2) end
}

// CloseIn is the structure of r.
func (r *Request) CloseIn() CloseIn {
	f := r.fields()
	return CloseIn{f.u64(), f.u32(), f.u32()&2 != 0, f.u64()}
}

// XattrIn is that of Setxattr and, with Size alone, Getxattr and Listxattr.
type XattrIn struct {
	Size     uint32 // the longest answer; 0: how long is it?
	Flags    uint32
	KillSGID bool // with an ACL: set-group-ID goes
}

// XattrIn is the structure of r.
func (r *Request) XattrIn() XattrIn {
	f := r.fields()
	return XattrIn{f.u32(), f.u32(), f.u32()&1 != 0}
}

// Lock is a lock on the bytes from Start to End.
type Lock struct {
	Start, End uint64
	Type       uint32 // F_RDLCK, F_WRLCK or F_UNLCK
	PID        uint32
}

// LockIn is that of Getlk, Setlk and Setlkw.
type LockIn struct {
	Handle, Owner uint64
	Lock          Lock
	Flock         bool // by flock(2)
}

// LockIn is the structure of r.
func (r *Request) LockIn() LockIn {
	f := r.fields()
	return LockIn{f.u64(), f.u64(), Lock{f.u64(), f.u64(), f.u32(), f.u32()}, f.u32()&1 != 0}
}

// RangeIn is that of Fallocate, Lseek, whose whence is Mode, and, with To, CopyFileRange and CopyFileRange64.
type RangeIn struct {
	Handle, Offset, Length uint64
	Mode                   uint32
	To                     struct{ Node, Handle, Offset uint64 }
}

// RangeIn is the structure of r.
func (r *Request) RangeIn() (in RangeIn) {
	f := r.fields()
	in.Handle, in.Offset = f.u64(), f.u64()
	switch r.Op {
	case Lseek:
		in.Mode = f.u32()
	case Fallocate:
		in.Length, in.Mode = f.u64(), f.u32()
	default:
		in.To.Node, in.To.Handle, in.To.Offset, in.Length = f.u64(), f.u64(), f.u64(), f.u64()
	}
	return in
}

// IoctlIn is that of Ioctl.
type IoctlIn struct {
	Handle  uint64
	Flags   uint32 // FUSE_IOCTL_ flags
	Command uint32
	Arg     uint64
	In, Out uint32 // the length of Input, and of the longest answer
}

// IoctlIn is the structure of r.
func (r *Request) IoctlIn() IoctlIn {
	f := r.fields()
	return IoctlIn{f.u64(), f.u32(), f.u32(), f.u64(), f.u32(), f.u32()}
}

// PollIn is that of Poll.
type PollIn struct {
	Handle, Key uint64 // Key is for Conn.Wake
	Wait        bool   // somebody waits for Wake
	Events      uint32 // of poll(2), that matter
}

// PollIn is the structure of r.
func (r *Request) PollIn() PollIn {
	f := r.fields()
	return PollIn{f.u64(), f.u64(), f.u32()&1 != 0, f.u32()}
}
