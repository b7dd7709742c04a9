package pid1

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

const (
	// stopTime is how long the services of a world may take to stop: a unit has 90 s by default.
	stopTime = 100 * time.Second
	// stopAgain is how often systemd is told to: one that is just starting does not hear it.
	stopAgain = 5 * time.Second
	// worldTime is how long all of a world may take to end.
	worldTime = stopTime + keeper.HandOverTime + cfsTime + nodeTime + 2*termTime + 2*killTime
)

// World is the role that has the services of the distribution (package init/world).
type World struct {
	Args []string // of the binary
	// Wanted reports to process 1 whether there is to be a world. That is its only role then: the others are inside,
	// and belong to a role init there.
	Wanted func() bool
}

// addWorld has the role world run, if it does not yet.
func (d *initd) addWorld() {
	if d.world == nil && d.o.World.Args != nil {
		d.world = &role{name: "world", args: d.o.World.Args, oomScore: -1000, prepare: d.withLink(letsIn), ends: true}
		d.roles = append(d.roles, d.world)
	}
}

// stopServices returns when the services of the distribution have ended, or had the time to.
func (d *initd) stopServices() {
	if d.world != nil {
		d.world.signal(unix.SIGTERM)
		if !d.awaitStoring(worldTime, func(bool) bool { return d.world.pid == 0 }) {
			d.log.Warn("the daemon did not exit", "op", d.world.name, "after", worldTime)
		}
	}
	var told time.Time
	if d.inWorld && !d.await(stopTime, func(bool) bool {
		if comm, _ := os.ReadFile("/proc/1/comm"); string(comm) != "systemd\n" { // it becomes another program then
			return true
		}
		if time.Since(told) >= stopAgain {
			told = time.Now()
			_ = unix.Kill(1, d.ending.Signal())
		}
		return false
	}) {
		d.log.Warn("services did not stop", "op", "shutdown", "after", stopTime)
	}
}

// forcedEnding is what systemd-shutdown(8) is about to do, as process 1 of a world: after `systemctl reboot --force`
// it says no more than SIGTERM.
func forcedEnding() keeper.Ending {
	line, _ := os.ReadFile("/proc/1/cmdline")
	if words := strings.Split(string(line), "\x00"); len(words) > 1 && strings.HasSuffix(words[0], "shutdown") {
		return keeper.EndingNamed(words[1])
	}
	return 0
}
