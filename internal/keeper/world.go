package keeper

import (
	"fmt"
	"os"

	"ssi/internal/sys"
	"ssi/internal/whole"
)

const (
	// WorldPID is that of the role init in a world, whose process 1 is the init of the distribution (package
	// init/world). The kernel does not give it out again: RESERVED_PIDS in kernel/pid.c.
	WorldPID = 299
	// WorldEnv is set for that role and those that it starts: to WorldOfMachine, or to another word in a container.
	WorldEnv = "SSI_WORLD"
	// WorldOfMachine is for a world that has the devices, network and clock of its machine.
	WorldOfMachine = "machine"
	// StatusEnding and an Ending is the exit status of that role.
	StatusEnding = 64

	worldFile = RunDir + "/world"
)

// OnMachine reports whether this role shares its machine with no other node: it is in no container.
func OnMachine() bool { return os.Getenv(WorldEnv) == WorldOfMachine || sys.FirstPIDNamespace() }

// NoteWorld tells all where the world is, by the PID that its role init has outside; 0: there is none any more.
func NoteWorld(init int) error {
	if init == 0 {
		return os.RemoveAll(worldFile)
	}
	ns, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", init))
	if err != nil {
		return err
	}
	return whole.Write(worldFile, 0o644, fmt.Appendln(nil, init, ns))
}

// World is what NoteWorld was told, and whether this process is inside.
func World() (init int, inside bool) {
	var ns string
	b, _ := os.ReadFile(worldFile) // none: there is none
	if _, err := fmt.Sscan(string(b), &init, &ns); err != nil {
		return 0, false
	}
	own, _ := os.Readlink("/proc/self/ns/pid") // who has no number there is outside
	return init, own == ns
}

// Begun is the ending that EndMark tells of, or 0.
func Begun() Ending {
	mark, _ := os.ReadFile(EndMark) // nobody has asked for the end
	if len(mark) != 1 || Ending(mark[0]) > Kexec {
		return 0
	}
	return Ending(mark[0])
}

// EndingNamed is the Ending of a verb of systemd-shutdown(8); "exit", which ends a container, is PowerOff.
func EndingNamed(verb string) Ending {
	switch verb {
	case "halt":
		return Halt
	case "reboot":
		return Reboot
	case "kexec":
		return Kexec
	}
	return PowerOff
}
