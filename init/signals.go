package pid1

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// sigAtOnce is between a signal by which systemctl(1), halt(8) and the like ask process 1
// for an ending and the one that asks for it at once, which is in order here too.
const sigAtOnce = 10

// asked is an ending that a signal asks for; 0: it is keeper.SigReexec.
type asked struct {
	ending keeper.Ending
	by     string
}

// catchSignals takes every signal that means something or by which the runtime of Go
// would end this process. Faults of its own stay panics.
func (d *initd) catchSignals() error {
	list := []unix.Signal{
		unix.SIGTERM, unix.SIGINT, unix.SIGPWR, unix.SIGUSR1, unix.SIGUSR2, unix.SIGHUP, unix.SIGQUIT, unix.SIGABRT,
		unix.SIGSEGV, unix.SIGBUS, unix.SIGFPE, unix.SIGILL, unix.SIGTRAP, unix.SIGSYS, unix.SIGSTKFLT,
		keeper.SigReexec,
	}
	for e := keeper.Halt; e <= keeper.Kexec; e++ {
		list = append(list, e.Signal(), e.Signal()+sigAtOnce)
	}
	caught, err := sys.NotifyInfo(list)
	if err != nil {
		return fmt.Errorf("signals: %w", err)
	}
	go d.readSignals(caught)
	return nil
}

// readSignals tells the main loop of the signals that end the machine, and the log of
// the others. It ends with the process.
func (d *initd) readSignals(caught *sys.Signals) {
	for {
		info, err := caught.Next()
		if err != nil {
			d.log.Error("signals are no longer handled", "op", "signals", "err", err)
			return
		}
		e := endingOf(&info, d.hasAll(), func() bool { return d.isInit && busyBoxHalts("/") })
		if d.inWorld && info.PID == 1 && info.Signal == unix.SIGTERM {
			e = forcedEnding()
		}
		if e != 0 || info.Signal == keeper.SigReexec {
			d.signals <- asked{e, "signal " + signalName(info.Signal)}
		} else {
			d.log.Info("ignoring a signal", "op", signalName(info.Signal), "pid", info.PID,
				"uid", info.UID)
		}
	}
}

// endingOf is what a signal asks for; 0: nothing. To process 1 the signals have the
// meanings of systemd(1), among them SIGHUP (`telinit q`) and SIGTERM (`telinit u`), to
// read the configuration and to execute itself anew, for which there is no need here;
// where halt(8) is that of BusyBox, SIGTERM, SIGUSR1 and SIGUSR2 are its reboot, halt and
// poweroff (init/halt.c). A supervisor, which is outside of the PID namespace or has this
// process as an ordinary one, ends it by SIGTERM.
func endingOf(s *sys.Siginfo, isInit bool, busyBox func() bool) keeper.Ending {
	for e := keeper.Halt; e <= keeper.Kexec; e++ {
		if s.Signal == e.Signal() || s.Signal == e.Signal()+sigAtOnce {
			return e
		}
	}
	switch s.Signal {
	case unix.SIGPWR:
		return keeper.PowerOff
	case unix.SIGINT: // Ctrl-Alt-Del
		if isInit {
			return keeper.Reboot
		}
		return keeper.PowerOff
	case unix.SIGTERM:
		switch {
		case !isInit || s.PID == 0: // who sent it has no number here
			return keeper.PowerOff
		case busyBox():
			return keeper.Reboot
		}
	case unix.SIGUSR1:
		if isInit && busyBox() {
			return keeper.Halt
		}
	case unix.SIGUSR2:
		if isInit && busyBox() {
			return keeper.PowerOff
		}
	}
	return 0
}

// busyBoxHalts reports whether halt(8) below root is that of BusyBox: one file with it,
// by a symbolic or a hard link.
func busyBoxHalts(root string) bool {
	dirs := []string{"sbin", "usr/sbin", "bin", "usr/bin"}
	for _, dir := range dirs {
		halt, err := os.Stat(filepath.Join(root, dir, "halt"))
		if err != nil {
			continue
		}
		for _, dir := range dirs {
			if box, err := os.Stat(filepath.Join(root, dir, "busybox")); err == nil && os.SameFile(halt, box) {
				return true
			}
		}
		return false
	}
	return false
}

// signalName is the name of a signal, also of one that only the C library names.
func signalName(n unix.Signal) string {
	if name := unix.SignalName(n); name != "" {
		return name
	}
	return fmt.Sprintf("SIGRTMIN+%d", int(n)-34)
}
