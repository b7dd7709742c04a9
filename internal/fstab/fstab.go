// Package fstab parses fstab(5) and determines which entries apply to a node and in which order to mount them.
//
// The package is pure: it uses no files, goroutines or locks. Limits: MaxSize and maxMount. It must never reject a
// whole file because of one line.
package fstab

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"ssi/internal/id"
	"ssi/internal/proc"
)

// Limits of fstab(5); what is beyond them is an error and not mounted.
const (
	MaxSize  = 1 << 20 // bytes
	maxMount = 256     // entries
)

// Options for nodes that share the file. mount(8) passes over those that begin with x-; Parse takes them without
// "x-ssi." too, as OpenSSI had them.
const (
	OptionNode  = prefix + "node"  // =N: the line is for that node alone, which has the disk
	OptionLocal = prefix + "local" // what a node mounts by the line, no other one sees
	prefix      = "x-ssi."
)

// Mount is one line of fstab(5).
type Mount struct {
	Spec    string // device, UUID=…, LABEL=…, or the source of a bind mount
	Dir     string // clean and absolute; "none" of a swap area
	Type    string
	Options []string
	Pass    int // of fsck; 0: never checked
	Line    int
}

// Parse reads fstab(5). A line that makes no sense is an error of its own
// and the others are used.
func Parse(text string) (list []Mount, errs []error) {
	n := 0
	for line := range strings.Lines(text) {
		n++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		m, err := parseMount(line)
		if err == nil && len(list) == maxMount {
			err = fmt.Errorf("more than %d entries", maxMount)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("/etc/fstab:%d: %w; the line is ignored", n, err))
			if len(errs) > 10 {
				return list, errs
			}
			continue
		}
		m.Line = n
		list = append(list, m)
	}
	return list, errs
}

func parseMount(line string) (Mount, error) {
	f := strings.Fields(line)
	if len(f) < 3 {
		return Mount{}, fmt.Errorf("%d fields, at least 3 are needed: device, mount point, type", len(f))
	}
	m := Mount{Spec: proc.Unescape(f[0]), Dir: proc.Unescape(f[1]), Type: proc.Unescape(f[2])}
	if len(f) > 3 {
		m.Options = strings.Split(proc.Unescape(f[3]), ",")
	}
	for i, o := range m.Options {
		if prefix+o == OptionLocal || strings.HasPrefix(prefix+o, OptionNode+"=") {
			m.Options[i] = prefix + o
		}
	}
	if v, ok := m.Value(OptionNode); ok && m.Node() == 0 {
		return Mount{}, fmt.Errorf("node=%s: the value must be a node number", v)
	}
	if len(f) > 5 && !strings.HasPrefix(f[4], "#") && !strings.HasPrefix(f[5], "#") {
		pass, err := strconv.ParseUint(f[5], 10, 8)
		if err != nil {
			return Mount{}, fmt.Errorf("%q: the sixth field, the fsck order, must be a small number", f[5])
		}
		m.Pass = int(pass)
	}
	if strings.ContainsRune(m.Spec+m.Dir+m.Type, 0) {
		return Mount{}, fmt.Errorf("a name has a zero byte")
	}
	if m.Type == "swap" {
		return m, nil
	}
	if !filepath.IsAbs(m.Dir) {
		return Mount{}, fmt.Errorf("%q is not an absolute path", m.Dir)
	}
	m.Dir = filepath.Clean(m.Dir)
	return m, nil
}

// String is the line again.
func (m Mount) String() string {
	field := strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`).Replace
	options := cmp.Or(strings.Join(m.Options, ","), "defaults")
	return fmt.Sprint(field(m.Spec), " ", field(m.Dir), " ", field(m.Type), " ", field(options), " 0 ", m.Pass)
}

// For is the lines but for those of other nodes than n, which is 0 on a machine that is none.
func For(list []Mount, n id.Node) []Mount {
	return slices.DeleteFunc(slices.Clone(list), func(m Mount) bool { return m.Node() != 0 && m.Node() != n })
}

// Node is the one that the line is for; 0: it names none.
func (m Mount) Node() id.Node {
	v, _ := m.Value(OptionNode)
	n, err := id.ParseNode(v)
	if err != nil {
		return 0
	}
	return n
}

// Has reports whether the line has an option without a value.
func (m Mount) Has(option string) bool { return slices.Contains(m.Options, option) }

// Value is that of option NAME=VALUE.
func (m Mount) Value(name string) (string, bool) {
	for _, o := range m.Options {
		if v, ok := strings.CutPrefix(o, name+"="); ok {
			return v, true
		}
	}
	return "", false
}

// Remote reports whether the network is needed.
func (m Mount) Remote() bool {
	switch m.Type {
	case "nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "glusterfs", "lustre", "gfs2", "ocfs2", "fuse.sshfs":
		return true
	}
	return m.Has("_netdev")
}

// Bind reports whether it shows a directory at another place.
func (m Mount) Bind() bool { return m.Has("bind") || m.Has("rbind") }

// Basic reports whether PID 1 has mounted it already: it only gets the options that the
// line has.
func (m Mount) Basic() bool {
	switch m.Dir {
	case "/proc", "/sys", "/dev", "/dev/pts", "/dev/shm", "/run", "/sys/fs/cgroup":
		return true
	}
	return false
}

// Wanted reports whether the machine mounts it when it starts, or gives it its options.
func (m Mount) Wanted() bool {
	if flags, data := proc.MountFlags(m.Options); m.Dir == "/" || m.Basic() && flags == 0 && data == "" &&
		proc.Propagation(m.Options) == 0 {
		return false
	}
	return m.Type != "swap" && m.Type != "ignore" && m.Dir != "none" && !m.Has("noauto")
}

// Needs reports whether other has to be mounted first.
func (m Mount) Needs(other Mount) bool {
	return m.Dir != other.Dir && below(m.Dir, other.Dir) ||
		(m.Bind() || m.Has("loop")) && below(m.Spec, other.Dir) && m.Dir != other.Dir
}

func below(path, dir string) bool {
	return path == dir || dir == "/" || strings.HasPrefix(path, dir+"/")
}

// Order sorts mounts so that each comes after those it needs: those above it, and
// for a bind mount those its source is on. Otherwise the order of the file
// stays; so it does for entries that need each other.
func Order(list []Mount) []Mount {
	left := slices.Clone(list)
	ordered := make([]Mount, 0, len(left))
	for len(left) > 0 {
		next := slices.IndexFunc(left, func(m Mount) bool {
			return !slices.ContainsFunc(left, m.Needs)
		})
		next = max(next, 0)
		ordered = append(ordered, left[next])
		left = slices.Delete(left, next, next+1)
	}
	return ordered
}
