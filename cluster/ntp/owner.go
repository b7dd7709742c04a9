package ntp

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
)

// maxProcesses bounds the search for another daemon.
const maxProcesses = 1 << 20

// MayDiscipline reports whether the clock of this machine is ours to change, and
// if not why. ownsMachine tells that ssi is process 1 of the machine; in a
// container or a lab it is not. A proc is the root of a procfs, os.DirFS("/proc")
// for this machine. Two daemons on one clock fight.
func MayDiscipline(ownsMachine bool, proc fs.FS) (ok bool, why string) {
	if !ownsMachine {
		return false, "ssi is not the init of this machine"
	}
	if daemon := otherDaemon(proc); daemon != "" {
		return false, daemon + " disciplines it"
	}
	return true, ""
}

// otherDaemon finds a running program that disciplines clocks, by the name the
// kernel keeps of it (15 bytes, proc_pid_comm(5)).
func otherDaemon(proc fs.FS) string {
	entries, err := fs.ReadDir(proc, ".")
	if err != nil {
		return ""
	}
	known := []string{"chronyd", "ntpd", "systemd-timesyn", "openntpd", "timesyncd", "ptp4l", "phc2sys"}
	for _, e := range entries[:min(len(entries), maxProcesses)] {
		if _, err := strconv.ParseUint(e.Name(), 10, 32); err != nil {
			continue
		}
		comm, err := fs.ReadFile(proc, path.Join(e.Name(), "comm"))
		if err != nil {
			continue // it ended
		}
		name := strings.TrimSpace(string(comm))
		if name == "chronyd" { // with -x it only tells the time: chronyd(8)
			if line, _ := fs.ReadFile(proc, path.Join(e.Name(), "cmdline")); strings.Contains(string(line),
				"\x00-x\x00") {
				continue
			}
		}
		if slices.Contains(known, name) {
			return fmt.Sprintf("%s (process %s)", name, e.Name())
		}
	}
	return ""
}
