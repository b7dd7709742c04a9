package proc

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// mountOption is what an option of mount(8) means to mount(2).
type mountOption struct {
	name  string
	set   uintptr
	clear uintptr
}

func mountOptions() []mountOption {
	const user = unix.MS_NOEXEC | unix.MS_NOSUID | unix.MS_NODEV
	return []mountOption{
		{"defaults", 0, 0}, {"rw", 0, unix.MS_RDONLY}, {"ro", unix.MS_RDONLY, 0},
		{"suid", 0, unix.MS_NOSUID}, {"nosuid", unix.MS_NOSUID, 0},
		{"dev", 0, unix.MS_NODEV}, {"nodev", unix.MS_NODEV, 0},
		{"exec", 0, unix.MS_NOEXEC}, {"noexec", unix.MS_NOEXEC, 0},
		{"async", 0, unix.MS_SYNCHRONOUS}, {"sync", unix.MS_SYNCHRONOUS, 0}, {"dirsync", unix.MS_DIRSYNC, 0},
		{"atime", 0, unix.MS_NOATIME}, {"noatime", unix.MS_NOATIME, 0},
		{"diratime", 0, unix.MS_NODIRATIME}, {"nodiratime", unix.MS_NODIRATIME, 0},
		{"relatime", unix.MS_RELATIME, 0}, {"norelatime", 0, unix.MS_RELATIME},
		{"strictatime", unix.MS_STRICTATIME, 0}, {"nostrictatime", 0, unix.MS_STRICTATIME},
		{"lazytime", unix.MS_LAZYTIME, 0}, {"nolazytime", 0, unix.MS_LAZYTIME},
		{"nosymfollow", unix.MS_NOSYMFOLLOW, 0}, {"silent", unix.MS_SILENT, 0}, {"loud", 0, unix.MS_SILENT},
		{"bind", unix.MS_BIND, 0}, {"rbind", unix.MS_BIND | unix.MS_REC, 0},
		{"user", user, 0}, {"users", user, 0}, {"owner", unix.MS_NOSUID | unix.MS_NODEV, 0},
		{"group", unix.MS_NOSUID | unix.MS_NODEV, 0}, {"nouser", 0, 0}, {"auto", 0, 0}, {"noauto", 0, 0},
		{"nofail", 0, 0}, {"_netdev", 0, 0}, {"mand", 0, 0}, {"nomand", 0, 0},
	}
}

// Propagation is what the options shared, rprivate and the like ask for, which takes a
// call of its own: mount(2). The last one counts.
func Propagation(options []string) (flags uintptr) {
	for _, o := range options {
		name, recursive := strings.CutPrefix(o, "r")
		var how uintptr
		switch name {
		case "shared":
			how = unix.MS_SHARED
		case "slave":
			how = unix.MS_SLAVE
		case "private":
			how = unix.MS_PRIVATE
		case "unbindable":
			how = unix.MS_UNBINDABLE
		default:
			continue
		}
		if flags = how; recursive {
			flags |= unix.MS_REC
		}
	}
	return flags
}

// MountFlags takes options apart for mount(2): its flags, and the data for the file
// system. Options for others (x-…, X-…, comment=…, nofail and the like) are left
// out.
func MountFlags(options []string) (flags uintptr, data string) {
	table := mountOptions()
	var rest []string
	for _, o := range options {
		i := slices.IndexFunc(table, func(m mountOption) bool { return m.name == o })
		switch {
		case i >= 0:
			flags = flags&^table[i].clear | table[i].set
		case Propagation([]string{o}) != 0:
		case o == "" || strings.HasPrefix(o, "x-") || strings.HasPrefix(o, "X-") || strings.HasPrefix(o, "comment="):
		default:
			rest = append(rest, o)
		}
	}
	return flags, strings.Join(rest, ",")
}
