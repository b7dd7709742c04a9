package image

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ssi/internal/keeper"
	"ssi/internal/proc"
)

// A process that moves keeps the limits of its cgroups, but for those that all users' processes have. The target gives
// it a cgroup beside those of the guests, by a name that a fence ends, too (spawn.Guests). Those that shared one share
// that. At home it is where its surrogate has stayed.

const (
	guestCgroups   = "guests."
	limitedCgroups = guestCgroups + "limited-"
	adoptedCgroups = "adopted.limited-" // these outlive a fence
	// cgroupName is the key in Process.Controls that is no file.
	cgroupName = "name"
	// entryTime is how long a new one may be empty: another arrival is about to enter it.
	entryTime = 10 * time.Second
)

// controls are the files that travel, and what they begin with if there is no limit; see cgroups(7).
var controls = [...]struct{ file, none string }{
	{"memory.max", "max"}, {"memory.high", "max"}, {"memory.swap.max", "max"}, {"pids.max", "max"}, {"cpu.max", "max"},
	{"cpu.weight", "100"},
}

// cgroups is the directory of the cgroup of all users' processes, two levels below the root.
type cgroups string

func cgroupsHere() cgroups { return cgroups(os.Getenv(keeper.CgroupEnv)) }

func (c cgroups) root() string { return filepath.Dir(filepath.Dir(string(c))) }

// of returns the directory of a process's cgroup without its origin, or "".
func (c cgroups) of(pid int) string {
	dir, _ := c.splitOrigin(c.path(pid))
	return dir
}

// path returns the directory of a process's cgroup, or "".
func (c cgroups) path(pid int) string {
	text, _ := proc.File(pid, "cgroup")
	_, path, is := strings.Cut("\n"+string(text), "\n0::")
	if !is || c == "" {
		return ""
	}
	path, _, _ = strings.Cut(path, "\n")
	return filepath.Join(c.root(), path)
}

// limits is the tightest ones of a cgroup and those above it, and the weight of the nearest that has one.
func (c cgroups) limits(dir string) map[string]string {
	found := map[string]string{}
	for ; strings.HasPrefix(dir, c.root()+"/") && !strings.HasPrefix(string(c)+"/", dir+"/"); dir = filepath.Dir(dir) {
		for _, control := range controls {
			text, _ := os.ReadFile(filepath.Join(dir, control.file)) // if it has that controller
			words := strings.Fields(string(text))
			if len(words) == 0 || words[0] == control.none {
				continue
			}
			limit := strings.Join(words, " ")
			if was, has := found[control.file]; !has || control.file != "cpu.weight" && amount(limit) < amount(was) {
				found[control.file] = limit
			}
		}
	}
	return found
}

// amount is the number of a limit; of cpu.max, the share of a processor.
func amount(limit string) float64 {
	n, per := 0.0, 1.0
	_, _ = fmt.Sscan(limit, &n, &per)
	return n / per
}

func (s *Snapshot) takeControls() {
	c := cgroupsHere()
	dir := c.of(s.p.Task())
	if s.InJob() {
		s.Origin = uint32(Origin(s.p.Task()))
	}
	limits := c.limits(dir)
	if s.keeper == nil && !s.InJob() || len(limits) == 0 { // a single process is restarted in its parent's cgroup
		return
	}
	if limits[cgroupName] = filepath.Base(dir); filepath.Dir(dir) != string(c) ||
		!strings.HasPrefix(limits[cgroupName], limitedCgroups) {
		host, _ := os.Hostname()
		limits[cgroupName] = fmt.Sprintf("%s%.8x", limitedCgroups, sha256.Sum256([]byte(s.Machine.Boot+host+dir)))
	}
	s.Controls = limits
}

// enterCgroup comes before the process has memory, which counts where it is touched first.
func (r *Restorer) enterCgroup() error {
	c := cgroupsHere()
	switch dir := c.of(r.PID()); {
	case len(r.Controls) == 0:
		return nil
	case c == "":
		return errors.New("it has cgroup limits, but this node has no cgroups")
	case r.InJob():
		return c.enter(r.PID(), r.Controls, adoptedCgroups)
	case !c.ofGuests(dir): // it is at home
		return nil
	}
	return c.enter(r.PID(), r.Controls, limitedCgroups)
}

func (c cgroups) ofGuests(dir string) bool {
	return filepath.Dir(dir) == string(c) && strings.HasPrefix(filepath.Base(dir), guestCgroups)
}

// IsGuest reports whether a process is frozen while this node has no lease, and killed if it is declared dead.
func IsGuest(pid int) bool {
	c := cgroupsHere()
	return c.ofGuests(c.of(pid))
}

// LeaveGuests makes a guest a local process with the same limits. It ignores other processes.
func LeaveGuests(pid int) error {
	c := cgroupsHere()
	dir := c.of(pid)
	if !c.ofGuests(dir) {
		return nil
	}
	if limits := c.limits(dir); strings.HasPrefix(filepath.Base(dir), limitedCgroups) {
		limits[cgroupName] = filepath.Base(dir)
		return c.enter(pid, limits, adoptedCgroups)
	}
	return os.WriteFile(filepath.Join(string(c), keeper.LocalCgroup, "cgroup.procs"), fmt.Append(nil, pid), 0)
}

// enter puts a process into the cgroup with these limits whose name has a prefix, and removes the empty ones.
func (c cgroups) enter(pid int, limits map[string]string, prefix string) error {
	name, valid := strings.CutPrefix(limits[cgroupName], limitedCgroups)
	if !valid || strings.Contains(name, "/") {
		return fmt.Errorf("%w: invalid cgroup name", ErrDamaged)
	}
	earlier, _ := filepath.Glob(filepath.Join(string(c), prefix+"*"))
	for _, dir := range earlier {
		if made, err := os.Stat(dir); err == nil && time.Since(made.ModTime()) > entryTime {
			removeIfEmpty(dir)
		}
	}
	dir := filepath.Join(string(c), prefix+name)
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	for _, control := range controls {
		limit, has := limits[control.file]
		if !has {
			continue
		}
		controller, _, _ := strings.Cut(control.file, ".")
		for _, above := range []string{c.root(), filepath.Dir(string(c)), string(c)} {
			_ = os.WriteFile(above+"/cgroup.subtree_control", []byte("+"+controller), 0) // the limit tells
		}
		if os.WriteFile(filepath.Join(dir, control.file), []byte(limit), 0) != nil {
			_ = os.Remove(dir)
			return fmt.Errorf("its cgroup has %s %s, but the %s controller is not available on this node",
				control.file, limit,
				controller)
		}
	}
	return os.WriteFile(dir+"/cgroup.procs", fmt.Append(nil, pid), 0)
}
