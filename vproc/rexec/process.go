package rexec

import (
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/usage"
)

// pidfdGroup is PIDFD_SIGNAL_PROCESS_GROUP of pidfd_send_signal(2), Linux 6.9.
const pidfdGroup = 1 << 2

// process is the process of a command. Its pidfd identifies it and its process group even after it exits, so signals
// cannot reach a reused PID.
type process struct {
	pid     int32
	group   int32  // its process group at home, if it has its surrogate's PID; else 0
	guest   bool   // it runs for a user of another node
	session string // see sessionDigest
	pidfd   *os.File
	used    usage.Usage          // valid once the exit is in events
	events  chan unix.WaitStatus // state changes; capacity maxEvents

	inode      uint64 // of pidfd; set by processTable.attach
	statusLost bool   // the exit in events is a substitute
	alone      bool   // a hangup spares its process group, whose other members may have living callers
}

// maxEvents is how many stops and continuations may be unread. Beyond that the oldest is dropped, so that the reader
// always learns the current state.
const maxEvents = 8

func newProcess(pid int32, pidfd *os.File) *process {
	return &process{pid: pid, pidfd: pidfd, events: make(chan unix.WaitStatus, maxEvents)}
}

// post queues a state change. Calls must not overlap, and none may follow the exit.
func (p *process) post(ws unix.WaitStatus) {
	if len(p.events) == maxEvents {
		select {
		case <-p.events:
		default: // the reader has made room
		}
	}
	p.events <- ws
}

func (p *process) send(sig unix.Signal, flags int) error {
	return sys.Control(p.pidfd, func(fd int) error { return unix.PidfdSendSignal(fd, sig, nil, flags) })
}

// alive reports whether the process has not been reaped.
func (p *process) alive() bool { return p.send(0, 0) == nil }

// running reports whether the process has not exited.
func (p *process) running() bool {
	_, zombie := proc.Zombie(p.pid)
	return !zombie && p.alive()
}

// Observe implements lifecycle.Process. It also works after the command has closed the pidfd of a running process.
func (p *process) Observe() (o lifecycle.Observation) {
	err := sys.Control(p.pidfd, func(fd int) error {
		info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
		o.Reaped = unix.PidfdSendSignal(fd, 0, nil, 0) == unix.ESRCH
		o.HasStatus = o.Reaped && unix.IoctlPidfdInfo(fd, &info) == nil && info.Mask&unix.PIDFD_INFO_EXIT != 0
		o.Status = unix.WaitStatus(info.Exit_code)
		return nil
	})
	if err != nil {
		o.Reaped = protocol.CallerState(protocol.Session{Caller: p.pid, Inode: p.inode}) == protocol.CallerGone
	}
	return o
}

// signal sends sig to the process group of the command: the one that it leads, or
// that of its surrogate.
func (p *process) signal(sig unix.Signal) { p.signalOnce(persist.Unrecorded, sig) }

func (p *process) signalOnce(once persist.Once, sig unix.Signal) {
	switch {
	case p.group == 0 || p.group == p.pid:
		_ = p.sendOnce(once, sys.Identity{Self: true}, sig, pidfdGroup)
	case p.alive(): // the group still exists, unless the process has left it
		_, _ = once(sys.Identity{Self: true},
			sys.Call{Nr: unix.SYS_KILL, Args: [6]uint64{uint64(-p.group), uint64(sig)}})
	}
}

// sendOnce calls pidfd_send_signal(2).
func (p *process) sendOnce(once persist.Once, who sys.Identity, sig unix.Signal, flags int, info ...sys.Memory) error {
	return sys.Control(p.pidfd, func(fd int) error {
		_, err := once(who, sys.Call{Nr: unix.SYS_PIDFD_SEND_SIGNAL, Mem: info,
			Args: [6]uint64{uint64(fd), uint64(sig), 0, uint64(flags)}})
		return err
	})
}

// hangUp sends SIGHUP and SIGCONT to the process group, or only to the process if it is alone.
func (p *process) hangUp() {
	for _, sig := range []unix.Signal{unix.SIGHUP, unix.SIGCONT} {
		if p.alone {
			_ = p.send(sig, 0) // it may have exited
		} else {
			p.signal(sig)
		}
	}
}

// kill kills the process and, unless it is alone, the process group that it leads.
func (p *process) kill() {
	if !p.alone {
		_ = p.send(unix.SIGKILL, pidfdGroup)
	}
	_ = p.send(unix.SIGKILL, 0)
}

// capKill is CAP_KILL of capabilities(7).
const capKill = 5

// siTKill is SI_TKILL of sigaction(2).
const siTKill = -6

func (p *process) sendInfo(info *sys.Siginfo) error { return p.sendInfoOnce(persist.Unrecorded, info) }

func (p *process) sendInfoOnce(once persist.Once, info *sys.Siginfo) error {
	return p.sendOnce(once, sys.Identity{Self: true}, info.Signal, 0, sys.Memory{Arg: 2, Data: info.Append(nil)})
}

// sendAs sends a signal as if by kill(2) or tgkill(2) from the sender in info. If the sender's PID is in use here, a
// different PID appears.
func (p *process) sendAs(info *sys.Siginfo) { p.sendAsOnce(persist.Unrecorded, info) }

func (p *process) sendAsOnce(once persist.Once, info *sys.Siginfo) {
	var err error
	who := sys.Identity{PID: int(info.PID), UID: info.UID, EUID: info.UID, Caps: 1 << capKill}
	if info.Code == siTKill && p.alive() { // it is not reaped before its exit is reported
		_, err = once(who,
			sys.Call{Nr: unix.SYS_TGKILL, Args: [6]uint64{uint64(p.pid), uint64(p.pid), uint64(info.Signal)}})
	} else {
		err = p.sendOnce(once, who, info.Signal, 0)
	}
	if err != nil {
		_ = p.sendOnce(once, sys.Identity{Self: true}, info.Signal, 0)
	}
}
