package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/human"
)

// Faults returns the faulty links, subsystems and boot phases of a report.
func Faults(r api.MachineReport) *api.MachineReport {
	r.Links = slices.DeleteFunc(slices.Clone(r.Links), func(l api.LinkInfo) bool {
		return l.State == "up" && l.Why == ""
	})
	r.Parts = slices.DeleteFunc(slices.Clone(r.Parts), func(p api.PartInfo) bool { return p.Wrong == "" })
	if r.Boot != nil {
		boot := *r.Boot
		boot.Phases = slices.DeleteFunc(slices.Clone(boot.Phases), func(p api.BootPhase) bool {
			return p.State != "failed"
		})
		if r.Boot = nil; len(boot.Phases) > 0 {
			r.Boot = &boot
		}
	}
	return &r
}

// faultsOf returns the faults of a node, or nil if they are unknown. The status lacks the report of a busy node,
// because it waits only a second, and the facts lack that of a joining or older node.
func (e *evaluation) faultsOf(n api.NodeInfo) *api.MachineReport {
	if n.Machine != nil {
		return Faults(*n.Machine)
	}
	for _, f := range e.Facts.Nodes {
		if f.Node == n.Node {
			return f.Faults
		}
	}
	return nil
}

// machine reports faulty links, failed boot phases, and the problems that a node's subsystems have found.
func (e *evaluation) machine(n api.NodeInfo) {
	faults := e.faultsOf(n)
	if faults == nil {
		return
	}
	for _, l := range faults.Links {
		e.addNamed(Warning, Network, n.Node, "cluster -v shows all links", "link %s: %s%s", l.Name, l.State,
			human.Prefixed("; ", human.Link(l, e.now)))
	}
	for _, p := range faults.Parts {
		e.addNamed(Warning, checkOf(p.Name), n.Node, p.Todo, "%s", p.Wrong)
	}
	if faults.Boot != nil {
		for _, p := range faults.Boot.Phases {
			e.addNamed(Warning, Boot, n.Node, "", "boot failed at %s%s", p.Name, human.Prefixed(": ", p.Why))
		}
	}
}

// checkOf classifies a subsystem of the node daemon.
func checkOf(part string) Check {
	switch part {
	case "services", "world":
		return Service
	case "daemons":
		return Daemon
	case "clock":
		return Clock
	case "cfs", "cfs-lease", "mounts", "root":
		return Storage
	}
	return Subsystem
}

// services reports failed services that the cluster does not monitor. The subsystem reports the others, because only
// it can tell a crash from an unclean stop. It also reports placed services that have exited, which nothing restarts.
func (e *evaluation) services(f api.NodeFacts) {
	if f.ServicesError != "" {
		e.addNamed(Notice, Service, f.Node, "", "the state of its services is unknown: %s", f.ServicesError)
	}
	for _, s := range f.Services {
		if s.Active == "failed" && !s.Monitored {
			todo := fmt.Sprintf("see `ssi journal -u %s`; restart it, or run `systemctl reset-failed` there", s.Name)
			e.addNamed(Warning, Service, f.Node, todo, "service %s has failed", s.Name)
		} else if s.Exited {
			todo := fmt.Sprintf("run `systemctl start %s`, or `systemctl stop %[1]s` if that was intended", s.Name)
			e.addNamed(Warning, Service, f.Node, todo, "service %s has exited", s.Name)
		}
	}
}

// pastFailures reports the failures of the last hour, which a quick restart would otherwise hide.
func (e *evaluation) pastFailures() {
	for _, f := range e.Facts.Failures {
		if ago := e.now.Sub(f.Last); ago < time.Hour {
			e.addNamed(Notice, Service, f.Node, fmt.Sprintf("see `ssi journal -u %s`", f.Service),
				"failure %d of service %s was %s ago: %s", f.Count, f.Service, human.Age(ago), f.Cause)
		}
	}
}

// levelOf returns the level for a resource that is running out, or "" if enough is left.
func levelOf[N cmp.Ordered](left, tooLittle, little N) Level {
	switch {
	case left < tooLittle:
		return Critical
	case left < little:
		return Warning
	}
	return ""
}

// resources reports full disks and expiring certificates.
func (e *evaluation) resources(f api.NodeFacts) {
	for _, d := range f.Disks {
		if level := levelOf(d.FreeBytes, d.Bytes/50, d.Bytes/10); level != "" {
			e.addNamed(level, Disk, f.Node, "remove files there; `du -x` finds them", "%s is %d%% full, with %s free",
				d.Dir, 100-100*d.FreeBytes/d.Bytes, human.Bytes(d.FreeBytes))
		}
		if level := levelOf(d.FreeInodes, d.Inodes/50, d.Inodes/10); level != "" {
			e.addNamed(level, Disk, f.Node, "remove files there; `du -x --inodes` finds them",
				"%s has room for %d more files", d.Dir, d.FreeInodes)
		}
	}
	for _, c := range f.Certificates {
		const day = 24 * time.Hour
		todo := "check its clock; if that is correct, recreate the cluster with `ssi snapshot` and `ssi restore`"
		if c.Use == api.CertificateWeb {
			todo = "renew `cert` of [web] in its ssi.toml"
		}
		if level := levelOf(c.Ends.Sub(e.now), 7*day, 30*day); level != "" {
			e.addNamed(level, Certificate, f.Node, todo, "its %s certificate is valid until %s", c.Use,
				c.Ends.In(e.now.Location()).Format(time.DateTime))
		}
	}
}

func (e *evaluation) memory() {
	for _, l := range e.Loads.Loads {
		if l.MemAvailable < l.MemTotal/20 {
			e.addNamed(Warning, Memory, l.Node, "find large processes with `ssi top` and move them with `migrate`",
				"only %s of memory is free", human.FreeMemory(l))
		}
	}
}

// program reports an incomplete upgrade.
func (e *evaluation) program(f api.NodeFacts) {
	if f.Program.Error != "" {
		e.addNamed(Notice, Version, f.Node, "", "its last upgrade has failed: %s", f.Program.Error)
	}
	if len(f.Program.Behind) > 0 {
		const todo = "after `ssi upgrade`, each daemon is replaced once no process depends on it"
		e.addNamed(Notice, Version, f.Node, todo, "some daemons run a different version from the node daemon: %s",
			strings.Join(slices.Sorted(maps.Keys(f.Program.Behind)), ", "))
	}
}
