// Package keeper defines the protocol between PID 1 and the daemons ("roles" in identifiers), including the file
// descriptor store, and implements the daemons' side.
//
// PID 1 stores file descriptors by name, so that listening sockets survive a crash of the node daemon, and seccomp
// listeners also survive a crash of spawn. If ssi runs as a systemd service, the descriptors survive PID 1 itself;
// names must therefore not contain a colon. PID 1 notifies only the node daemon of each reaped process and of files
// stored by other daemons. It shuts the machine down when the node daemon or the boot subprocess asks.
//
// Each time it starts a daemon, PID 1 creates a SOCK_SEQPACKET socket pair and passes one end as the descriptor
// named by FDEnv. No other process can inject messages, and each side detects the other's exit. If the
// distribution's services run, root can also connect with Dial, because those services start the login helpers. In
// the systemd namespace, "PID 1" means ssi's inner init (WorldPID).
//
// Client has one reader goroutine, which Close waits for. The heartbeat goroutine ends with the connection.
// Client.mu is held for one request and its reply (at most requestTime after Dial).
//
// Limits: MaxFiles stored files, MaxName bytes per name, one request at a time. While the node daemon is down, PID 1
// buffers the last MaxExits exit reports. PID 1 must never wait for a client.
package keeper

import (
	"errors"
	"io/fs"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

const (
	// RunDir holds the sockets of a node's daemons, and the state that a daemon leaves for its successor.
	RunDir = "/run/ssi"
	// EndMark is a file that tells the node daemon that the whole machine is shutting down. The init daemon writes the
	// Ending into it.
	EndMark = RunDir + "/ending"
	// RoleEnv is set in the environment of every daemon that PID 1 starts.
	RoleEnv = "SSI_ROLE"
	// FDEnv names the variable with the descriptor of the connection.
	FDEnv = "SSI_KEEPER_FD"
	// CgroupEnv names the variable with the cgroup directory of the spawn daemon and the processes that it creates.
	// The variable is empty if there is no such cgroup.
	CgroupEnv = "SSI_CGROUP"
	// LocalCgroup is the name of the cgroup in that directory for the processes of local users.
	LocalCgroup = "local"
	// SpawnSocket is the name, in RunDir, of the socket that PID 1 listens on for the spawn daemon.
	SpawnSocket = "spawn.sock"
	// RexecSocket is the name of rexecd's socket.
	RexecSocket = "rexecd.sock"
	// Socket is the name of the socket that Dial connects to.
	Socket = "keeper.sock"

	// CFSPlan is the name of the stored file that holds the cfs daemon's plan.
	CFSPlan = "plan of cfs"
	// GatePrefix and a number form the name of a listener of the seccomp supervisor.
	GatePrefix = "gate."
	// PulseFD tells PID 1 when the cfs or iod daemon is killed; see Pulse.
	PulseFD = 4

	// MaxFiles is the maximum number of stored files.
	MaxFiles = 256
	// Reserved is the share of MaxFiles that is reserved for daemons and unavailable to logins.
	Reserved = 64
	// MaxName is the maximum length of a stored file's name, in bytes.
	MaxName = 100
	// MaxExits is the maximum number of exit reports queued while the node daemon is down.
	MaxExits = 4096
	// MaxPacket is above the size of every message.
	MaxPacket = 256
)

// Op is the first byte of a daemon's request to PID 1.
type Op byte

// The requests. Every daemon may make the file requests, which are followed by a name.
const (
	OpPut     Op = 'P' // keep the file that comes with it
	OpTake    Op = 'T' // the answer brings the file
	OpNext    Op = 'N' // the answer brings the first kept name after this one, in the order of bytes
	OpDrop    Op = 'D'
	OpEnd     Op = 'E' // followed by an Ending; sent by node and boot
	OpRespawn Op = 'S' // kill the spawn daemon, which then restarts; sent by node
	// The node is serving, so work that was delayed to leave it CPU time may start. Sent by node, optionally followed
	// by ReadyServices.
	OpReady Op = 'U'
	OpCFS   Op = 'C' // keep the cfs daemon running from now on; sent by node
	OpIOD   Op = 'I' // the same for iod
	OpAnew  Op = 'A' // kill the node daemon, and restart it without waiting for its exit; sent by node

	OpHeartbeat Op = 'H' // see Client.StartHeartbeat; sent by any daemon

	OpTry    Op = 'Y' // see Client.Try; followed by milliseconds, 4 bytes; sent by node
	OpReexec Op = 'X' // see Client.Reexec; sent by node

	OpSwitchRoot Op = 'R' // followed by the path of the init in the new root; sent by boot
	OpWatchdog   Op = 'W' // followed by seconds, 4 bytes; sent by boot
)

// ReadyServices after OpReady: the distribution's services are the cluster's.
const ReadyServices = "S"

// Result is the second byte of an answer.
type Result byte

// The results.
const (
	Done Result = iota
	NotKept
	TooMany
	BadRequest
)

// Err is the error of a result.
func (r Result) Err() error {
	switch r {
	case Done:
		return nil
	case NotKept:
		return fs.ErrNotExist
	case TooMany:
		return errors.New("the descriptor store of PID 1 is full")
	default:
		return errors.New("PID 1 does not understand the request; it may be a different version")
	}
}

// The first bytes of what PID 1 sends.
const (
	tagAnswer = 'a'
	tagExit   = 'x'
	tagKept   = 'k'
)

// Ending says what becomes of the machine.
type Ending byte

// The endings.
const (
	Halt Ending = iota + 1
	PowerOff
	Reboot
	Kexec // into the kernel that was loaded; a reboot if none was
)

// String is the ending in words.
func (e Ending) String() string {
	if names := [...]string{"halt", "power off", "reboot", "kexec"}; e >= Halt && e <= Kexec {
		return names[e-1]
	}
	return "unknown ending"
}

// Signal asks process 1 for the ending: SIGRTMIN+3 to +6 of systemd(1); SIGRTMIN is 34 in
// the C library.
func (e Ending) Signal() unix.Signal { return 34 + 2 + unix.Signal(e) }

// Do has the kernel end the machine, or the PID namespace, at once.
func (e Ending) Do() error {
	return unix.Reboot([...]int{
		Halt: unix.LINUX_REBOOT_CMD_HALT, PowerOff: unix.LINUX_REBOOT_CMD_POWER_OFF,
		Reboot: unix.LINUX_REBOOT_CMD_RESTART, Kexec: unix.LINUX_REBOOT_CMD_KEXEC,
	}[e])
}

// Answer encodes an answer.
func Answer(r Result) []byte { return []byte{tagAnswer, byte(r)} }

// Kept encodes the notification that a daemon other than node has stored a file.
func Kept() []byte { return []byte{tagKept} }

const exitLen = 1 + 4 + 4 + 3*8

// AppendExit appends the report of an ended process to b.
func AppendExit(b []byte, e proc.Exit) []byte { return wire.Append(append(b, tagExit), e) }

func decodeExit(b []byte) (e proc.Exit) {
	wire.Decode(b[1:], &e)
	return e
}

// Receive reads one packet into buf, with the files that came with it.
func Receive(c *net.UnixConn, buf []byte) (n int, files []*os.File, err error) {
	var oob [64]byte // room for more files than any message has, so that the rest is closed by us and not lost
	n, oobn, flags, _, err := c.ReadMsgUnix(buf, oob[:])
	if err != nil {
		return 0, nil, err
	}
	fds, err := sys.Rights(oob[:oobn])
	if err != nil {
		return 0, nil, err
	}
	for _, fd := range fds {
		files = append(files, os.NewFile(uintptr(fd), "kept"))
	}
	if flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0 {
		CloseAll(files)
		return 0, nil, errors.New("packet is longer than any message")
	}
	return n, files, nil
}

// CloseAll closes files.
func CloseAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}
