package image

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"ssi/internal/id"
)

// The origin of a process is the node to which an undrain returns it. That is its home node, unless it descends from
// an adopted process. A daemon has no parent that could tell, so adopted processes are in a cgroup that names their
// origin, and their descendants inherit it. That cgroup has no controllers, and so changes no limit or weight.

// originCgroups precedes the node number in the name of such a cgroup.
const originCgroups = "origin-"

// splitOrigin splits the directory of a cgroup into the one that has the limits, and the origin or 0.
func (c cgroups) splitOrigin(dir string) (string, id.Node) {
	number, marked := strings.CutPrefix(filepath.Base(dir), originCgroups)
	n, err := strconv.ParseUint(number, 10, 16)
	if above := filepath.Dir(dir); marked && err == nil && filepath.Dir(above) == string(c) {
		return above, id.Node(n)
	}
	return dir, 0
}

// Origin returns the origin of a process on this node.
func Origin(pid int) id.Node {
	c := cgroupsHere()
	if _, origin := c.splitOrigin(c.path(pid)); origin != 0 {
		return origin
	}
	return id.PID(pid).Home()
}

// SetOrigin sets the origin of an adopted process. It does nothing on a node without cgroups.
func SetOrigin(pid int, origin id.Node) error {
	c := cgroupsHere()
	dir := c.of(pid)
	if !origin.Valid() || c == "" || filepath.Dir(dir) != string(c) || c.ofGuests(dir) {
		return nil
	}
	dir = filepath.Join(dir, fmt.Sprint(originCgroups, uint64(origin)))
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return os.WriteFile(dir+"/cgroup.procs", fmt.Append(nil, pid), 0)
}

// removeIfEmpty removes a cgroup without processes, and those below it that name origins.
func removeIfEmpty(dir string) {
	if events, _ := os.ReadFile(dir + "/cgroup.events"); strings.Contains(string(events), "populated 1") {
		return // a process may be about to enter the cgroup of its origin
	}
	origins, _ := filepath.Glob(filepath.Join(dir, originCgroups+"*")) // the pattern is valid
	for _, empty := range append(origins, dir) {
		_ = os.Remove(empty) // it fails if a process has entered meanwhile
	}
}
