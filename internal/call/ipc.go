package call

import (
	"golang.org/x/sys/unix"

	"ssi/internal/id"
)

// The classes of the calls of IPC.
const (
	// Object: argument 0 is a System V identifier whose Home is another node.
	Object Class = iota + Used + 1
	// Control: as Object, and for any identifier if the argument PID is one of the row's Commands.
	Control
	// Mapping: mmap(2) of a file with MAP_SHARED.
	Mapping
	// Address: argument 2 is a possible size of a unix(7) address, and none of OtherAddresses.
	Address
	// Queue: argument 0 is a descriptor from FirstQueue to EndFile, and no OwnQueue.
	Queue
	// Command: the argument PID is one of the row's Commands.
	Command
)

// Base32 is added to the number of an i386 call that is passed to the role iod. These calls map shared memory.
const (
	Base32    = 1 << 16
	OldMmap32 = Base32 + 90 // its arguments are in memory
	IPC32     = Base32 + 117
	Mmap32    = Base32 + 192
	Shmat32   = Base32 + 397
)

// MmapX64 is the number of mmap(2). MappedLink names the file system whose mappings concern the cluster.
const (
	MmapX64    = 9
	MappedLink = "/run/ssi/mapped"
)

// GuardInstall is MADV_GUARD_INSTALL of madvise(2).
const GuardInstall = 102

// OtherAddresses is the sizes of the addresses of netlink, IPv4 and IPv6.
func OtherAddresses() []uint32 {
	return []uint32{unix.SizeofSockaddrNetlink, unix.SizeofSockaddrInet4, unix.SizeofSockaddrInet6}
}

// HomeShift is where a System V identifier has its node: in the bits above, of which the sign is none.
const HomeShift = 24

// Home is the node whose kernel has the System V object of an identifier. It is 0 for what no node has given out, as
// for the objects of containers: these are each node's own.
func Home(identifier int32) id.Node { return id.Node(max(identifier, 0) >> HomeShift) }

// Commands of semctl(2), msgctl(2) and shmctl(2) that x/sys lacks: linux/sem.h, msg.h and shm.h.
const (
	IPCInfo = 3

	GetPID     = 11
	GetVal     = 12
	GetAll     = 13
	GetNCnt    = 14
	GetZCnt    = 15
	SetVal     = 16
	SetAll     = 17
	SemStat    = 18
	SemInfo    = 19
	SemStatAny = 20

	MsgStat    = 11
	MsgInfo    = 12
	MsgStatAny = 13

	ShmStat    = 13
	ShmInfo    = 14
	ShmStatAny = 15
)

// IPC returns the calls of interprocess communication. The gate passes them on, unread, to the role iod. They have no
// Nr, and are known by X64, which is unix.SYS_* there; for programs of 32 bits see Base32.
func IPC() []Call {
	always := func(name string, nr int) Call { return Call{Name: name, X64: nr, I386: -1, Class: Always} }
	of := func(class Class, name string, nr int) Call { return Call{Name: name, X64: nr, I386: -1, Class: class} }
	control := func(name string, nr, arg int, commands ...uint32) Call {
		return Call{Name: name, X64: nr, I386: -1, Class: Control, PID: arg, Commands: commands}
	}
	return []Call{
		always("semget", 64), of(Object, "semop", 65), of(Object, "semtimedop", 220),
		control("semctl", 66, 2, GetPID, GetNCnt, GetZCnt, IPCInfo, SemInfo, SemStat, SemStatAny),
		always("msgget", 68), of(Object, "msgsnd", 69), of(Object, "msgrcv", 70),
		control("msgctl", 71, 1, unix.IPC_STAT, IPCInfo, MsgInfo, MsgStat, MsgStatAny),
		always("shmget", 29), always("shmat", 30), always("shmdt", 67),
		control("shmctl", 31, 1, unix.IPC_STAT, IPCInfo, ShmInfo, ShmStat, ShmStatAny),
		always("mq_open", 240), always("mq_unlink", 241),
		of(Queue, "mq_timedsend", 242), of(Queue, "mq_timedreceive", 243),
		of(Queue, "mq_notify", 244), of(Queue, "mq_getsetattr", 245),
		of(Address, "bind", 49), of(Mapping, "mmap", MmapX64),
		always("remap_file_pages", 216),
		{Name: "madvise", X64: 28, I386: -1, Class: Command, PID: 2,
			Commands: []uint32{unix.MADV_REMOVE, unix.MADV_WIPEONFORK, GuardInstall}},
		{Name: "process_madvise", X64: 440, I386: -1, Class: Command, PID: 3,
			Commands: []uint32{unix.MADV_WIPEONFORK, GuardInstall}},
		always("io_uring_setup", unix.SYS_IO_URING_SETUP),
		{Name: "mmap2", X64: -1, I386: Mmap32 - Base32, Class: Mapping},
		{Name: "old_mmap", X64: -1, I386: OldMmap32 - Base32, Class: Always},
		{Name: "shmat32", X64: -1, I386: Shmat32 - Base32, Class: Always},
		{Name: "ipc", X64: -1, I386: IPC32 - Base32, Class: Command, Commands: []uint32{21}}, // SHMAT
	}
}
