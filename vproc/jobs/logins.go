package jobs

import (
	"bytes"
	"strings"

	"ssi/internal/proc"
)

// PAM and the console put some programs of the system into the process space, with the logins that they serve.
// They are no jobs: they belong to the node, and end with it like the services.

// readLoginRole sets UserManager and SSHSession.
func (p *Process) readLoginRole() {
	cgroups, _ := proc.File(int(p.PID), "cgroup") // empty if it has exited
	_, below, _ := strings.Cut(string(cgroups), "/user@")
	_, unit, _ := strings.Cut(below, ".service/")
	p.UserManager = strings.HasPrefix(unit, "init.scope\n") || strings.HasPrefix(unit, "session.slice/")
	if p.Name == "sshd" || p.Name == "sshd-session" {
		title, _ := proc.File(int(p.PID), "cmdline") // likewise
		p.SSHSession = bytes.HasPrefix(title, []byte(p.Name+": ")) && !bytes.Contains(title, []byte("[listener]"))
	}
}

// omitLoginServers removes these programs. The sessions of an sshd that is itself a job stay in that job.
func omitLoginServers(byPID map[int32]*Process) {
	var omitted []int32
	for pid, p := range byPID {
		listener := p
		for range len(byPID) { // PIDs that were reused during the survey could form a loop
			if listener == nil || !listener.SSHSession {
				break
			}
			listener = byPID[listener.Parent]
		}
		if p.UserManager || listener == nil || p.Name == "agetty" && p.UID == 0 { // it becomes login(1)
			omitted = append(omitted, pid)
		}
	}
	for _, pid := range omitted {
		delete(byPID, pid)
	}
}
