package fuse

// Op is what a request asks for (enum fuse_opcode).
type Op uint32

// The requests that a server can get. Others, which the kernel sends for block devices, for DAX and
// without default_permissions, are unknown here.
const (
	Lookup          Op = 1
	forget          Op = 2
	Getattr         Op = 3
	Setattr         Op = 4
	Readlink        Op = 5
	Symlink         Op = 6
	Mknod           Op = 8
	Mkdir           Op = 9
	Unlink          Op = 10
	Rmdir           Op = 11
	Rename          Op = 12
	Link            Op = 13
	Open            Op = 14
	Read            Op = 15
	Write           Op = 16
	Statfs          Op = 17
	Release         Op = 18
	Fsync           Op = 20
	Setxattr        Op = 21
	Getxattr        Op = 22
	Listxattr       Op = 23
	Removexattr     Op = 24
	Flush           Op = 25
	initFS          Op = 26
	Opendir         Op = 27
	Readdir         Op = 28
	Releasedir      Op = 29
	Fsyncdir        Op = 30
	Getlk           Op = 31
	Setlk           Op = 32
	Setlkw          Op = 33 // may wait
	Create          Op = 35
	interrupt       Op = 36
	Destroy         Op = 38
	Ioctl           Op = 39
	Poll            Op = 40
	Retrieved       Op = 41 // the answer to Retrieve: an answer to it goes nowhere
	batchForget     Op = 42
	Fallocate       Op = 43
	ReaddirPlus     Op = 44
	Rename2         Op = 45
	Lseek           Op = 46
	CopyFileRange   Op = 47
	Syncfs          Op = 50
	Tmpfile         Op = 51
	Statx           Op = 52
	CopyFileRange64 Op = 53
	initDevice      Op = 4096
)

// layout is what a request has behind its header.
type layout struct {
	body  int // bytes of its structure, maxBody at most
	names int // strings behind it
	size  int // where in the message the number of bytes behind these is; 0: there are none
}

const maxBody = 88

var layouts = [...]layout{
	Lookup: {names: 1}, Unlink: {names: 1}, Rmdir: {names: 1}, Removexattr: {names: 1}, Symlink: {names: 2},
	Mknod: {16, 1, 0}, Mkdir: {8, 1, 0}, Link: {8, 1, 0}, Rename: {8, 2, 0}, Rename2: {16, 2, 0},
	Open: {body: 8}, Opendir: {body: 8}, Create: {16, 1, 0}, Tmpfile: {16, 1, 0},
	Getattr: {body: 16}, Statx: {body: 24}, Setattr: {body: 88},
	Read: {body: 40}, Readdir: {body: 40}, ReaddirPlus: {body: 40}, Write: {40, 0, 56}, Retrieved: {40, 0, 56},
	Release: {body: 24}, Releasedir: {body: 24}, Flush: {body: 24}, Fsync: {body: 16}, Fsyncdir: {body: 16},
	Syncfs:   {body: 8},
	Setxattr: {16, 1, 40}, Getxattr: {8, 1, 0}, Listxattr: {body: 8},
	Getlk: {body: 48}, Setlk: {body: 48}, Setlkw: {body: 48},
	Fallocate: {body: 32}, Lseek: {body: 24}, CopyFileRange: {body: 56}, CopyFileRange64: {body: 56},
	Ioctl: {32, 0, 64}, Poll: {body: 24}, interrupt: {body: 8}, forget: {body: 8}, batchForget: {body: 8},
}
