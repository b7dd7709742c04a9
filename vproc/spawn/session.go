package spawn

import (
	"encoding/binary"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// SessionRole is the name of the hidden role that RunSession is.
const SessionRole = "session"

// The first argument of the role says where the command starts.
const (
	placeForeground = "foreground"
	placeBackground = "background"
)

// controlFD is the leader's end of the control socket (SOCK_SEQPACKET).
const controlFD = 3

// RunSession is the role session: it leads the session of a terminal,
// runs a command in a process group of its own, and ends the way
// the command did. It returns the exit status for the process. args[0] says
// whether the command has the terminal at first, args[1] is the descriptor of that, args[2] the path to execute or
// empty; the rest is the command (proc.Spec). A terminal at another descriptor than 0 is not the command's
// stdin: what it leaves behind in its process group goes on when it ends, as after a local command.
//
// While the caller is in the background of its terminal, this process's own group
// has this one: so the kernel stops the command when it uses it (SIGTTIN,
// SIGTTOU), as it would at home.
func RunSession(args []string) int {
	unix.CloseOnExec(controlFD)
	if len(args) < 4 {
		return 127
	}
	tty, err := strconv.Atoi(args[1])
	if err != nil {
		return 127
	}
	if tty != 0 {
		unix.CloseOnExec(tty)
	}
	child := make(chan os.Signal, 1)
	signal.Notify(child, unix.SIGCHLD)
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, unix.SIGHUP, unix.SIGTERM)
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{
		Setpgid: true, Foreground: args[0] == placeForeground, Ctty: tty,
	}}
	pid := 0
	if f := create(&proc.Spec{Argv: args[3:], Path: args[2], Env: attr.Env},
		func(file string, argv []string) (err error) {
			pid, err = syscall.ForkExec(file, argv, attr)
			return err
		}); f != nil {
		tell(f.Append([]byte{proc.MsgFailed}))
		return 126
	}
	// To give and take the terminal later this process, of the background, must
	// not be stopped for it. Not before the command is there: it would inherit it.
	signal.Ignore(unix.SIGTTOU, unix.SIGTTIN)
	if tty != 0 {
		letGo()
	}
	tell(binary.BigEndian.AppendUint32([]byte{proc.MsgStarted}, uint32(pid)))
	orders := make(chan []byte)
	var last byte            // number of the last MsgContinue: who sent a later one need not follow the stop before it
	go listenControl(orders) // ends with the process
	for {
		select {
		case <-child:
			if ws, ended := collect(pid, last); ended {
				if tty != 0 { // the kernel hangs up who has the terminal when this process ends
					place(tty, pid, true)
				}
				return die(ws)
			}
		case s := <-hangup:
			_ = unix.Kill(-pid, s.(syscall.Signal))
			_ = unix.Kill(-pid, unix.SIGCONT)
		case m, ok := <-orders:
			if !ok { // the node role is gone
				orders = nil
				_ = unix.Kill(-pid, unix.SIGHUP)
				_ = unix.Kill(-pid, unix.SIGCONT)
				continue
			}
			if obey(tty, pid, m); m[0] == proc.MsgContinue {
				last = m[len(m)-1]
			}
		}
	}
}

func obey(tty, pid int, m []byte) {
	switch {
	case m[0] == proc.MsgSignal && len(m) == 2:
		_ = unix.Kill(-pid, unix.Signal(m[1]))
	case m[0] == proc.MsgContinue && len(m) == 3:
		place(tty, pid, m[1]&proc.InBackground != 0)
		if m[1]&proc.NoSignal == 0 {
			_ = unix.Kill(-pid, unix.SIGCONT)
		}
	}
}

// place gives the terminal to the command or takes it. What the command itself
// made the foreground, as a shell does with its jobs, stays that.
func place(tty, pid int, background bool) {
	own := unix.Getpgrp()
	switch has, err := unix.IoctlGetInt(tty, unix.TIOCGPGRP); {
	case background:
		_ = unix.IoctlSetPointerInt(tty, unix.TIOCSPGRP, own)
	case err != nil || has == own:
		_ = unix.IoctlSetPointerInt(tty, unix.TIOCSPGRP, pid)
	}
}

// letGo leaves the command's files to it: who reads or writes at their other ends must hear
// when it has closed them.
func letGo() {
	null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	for fd := range 3 {
		_ = unix.Dup3(null, fd, 0)
	}
	_ = unix.Close(null)
}

func tell(m []byte) { _ = unix.Sendmsg(controlFD, m, nil, nil, unix.MSG_NOSIGNAL) }

func listenControl(orders chan<- []byte) {
	defer close(orders)
	buf := make([]byte, 16)
	for {
		n, err := unix.Read(controlFD, buf)
		if err == unix.EINTR {
			continue
		}
		if err != nil || n == 0 {
			return
		}
		orders <- append([]byte(nil), buf[:n]...)
	}
}

// collect tells what happened to the command and whether it ended.
func collect(pid int, last byte) (unix.WaitStatus, bool) {
	for {
		var ws unix.WaitStatus
		n, err := unix.Wait4(pid, &ws, unix.WNOHANG|unix.WUNTRACED|unix.WCONTINUED, nil)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil || n == 0:
			return 0, false
		case ws.Stopped():
			tell([]byte{proc.MsgStopped, byte(ws.StopSignal()), last})
		case ws.Continued():
			tell([]byte{proc.MsgContinued})
		default:
			return ws, true
		}
	}
}

// die ends this process with the command's status or by its signal.
func die(ws unix.WaitStatus) int {
	if !ws.Signaled() {
		return ws.ExitStatus()
	}
	proc.DieBy(ws.Signal())
	return 128 + int(ws.Signal())
}
