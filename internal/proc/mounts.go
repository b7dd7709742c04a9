package proc

import (
	"slices"
	"strconv"
	"strings"
)

// Mount is a mount of proc_pid_mountinfo(5).
type Mount struct {
	ID, Parent        string
	Dev               string // MAJOR:MINOR
	Root              string // what of the file system is mounted
	Dir, Kind, Source string
	Options           []string // of the mount, then of the file system
	Shared            bool     // mounts and unmounts in it propagate
}

// Mounts reads a mountinfo, in the order of mounting; lines it does not understand are left out.
func Mounts(mountinfo string) []Mount {
	var list []Mount
	for line := range strings.Lines(mountinfo) {
		left, right, ok := strings.Cut(line, " - ")
		l, r := strings.Fields(left), strings.Fields(right)
		if !ok || len(l) < 6 || len(r) < 2 {
			continue
		}
		m := Mount{ID: l[0], Parent: l[1], Dev: l[2], Root: Unescape(l[3]), Dir: Unescape(l[4]),
			Kind: r[0], Source: Unescape(r[1]), Options: strings.Split(l[5], ","),
			Shared: strings.Contains(left, " shared:")}
		if len(r) > 2 {
			m.Options = append(m.Options, strings.Split(r[2], ",")...)
		}
		list = append(list, m)
	}
	return list
}

// Writable reports whether neither the mount nor the file system is read-only.
func (m Mount) Writable() bool { return !slices.Contains(m.Options, "ro") }

// Unescape replaces \ and three octal digits, as getmntent(3) does.
func Unescape(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	var b []byte
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' && i+3 < len(s) {
			if c, err := strconv.ParseUint(s[i+1:i+4], 8, 8); err == nil {
				b = append(b, byte(c))
				i += 3
				continue
			}
		}
		b = append(b, s[i])
	}
	return string(b)
}

// HasView reports whether the clusterwide /proc is mounted, and not covered by the /proc for services.
func HasView(mountinfo []byte) (has bool) {
	for _, m := range Mounts(string(mountinfo)) {
		if m.Dir == "/proc" && m.Source == OfServices {
			return false
		}
		has = has || m.Dir == "/proc" && m.Kind == "fuse.ssi.proc" && m.Source == "ssi"
	}
	return has
}
