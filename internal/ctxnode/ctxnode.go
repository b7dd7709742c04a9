package ctxnode

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"ssi/internal/id"
	"ssi/internal/proc"
)

const (
	// LocalName is the name in /dev of the /dev of the node where a process is, whatever its context.
	LocalName = ".local"
	// LocalDir is its path.
	LocalDir = "/dev/" + LocalName

	// dirPrefix and the number of a node are the directory of api.DevicesDir that is the /dev of its processes.
	dirPrefix = ".context"
	ptsDir    = "/dev/pts"
	treeKind  = "fuse.ssi-dev"
)

// mounted is the names in /dev that are mounts of this node's own in each context.
func mounted() []string {
	return []string{"null", "zero", "full", "random", "urandom", "tty", "pts", "shm", "mqueue", "hugepages"}
}

// IsMounted reports whether a name in /dev is a mount in each context, if this node has it and it is no link.
func IsMounted(name string) bool { return slices.Contains(mounted(), name) }

// IsLocal reports whether a name in /dev means the node where a process is, whatever its context: what is the same
// everywhere, what belongs to the kernel that runs it, and processors that are as good here as there.
func IsLocal(name string) bool {
	return IsMounted(name) || slices.ContainsFunc([]string{
		"ptmx", "fd", "stdin", "stdout", "stderr", "log", "core",
		"fuse", "cuse", "net", "kvm", "vhost-*", "vsock", "userfaultfd", "udmabuf", "dma_heap",
		"dri", "kfd", "accel", "nvidia*", "infiniband",
	}, func(pattern string) bool {
		is, _ := path.Match(pattern, name) // the patterns are good
		return is
	})
}

// ParseDir is the node of a name in api.DevicesDir that is the /dev of a context; else 0.
func ParseDir(name string) id.Node {
	if n, err := id.ParseNode(strings.TrimPrefix(name, dirPrefix)); err == nil && name == dirPrefix+n.String() {
		return n
	}
	return 0
}

// Of is the context of a process of this node; 0 is this node. plain reports whether its mount namespace is one that
// Spaces has made, which differs from the view only in /dev.
func Of(pid int) (n id.Node, plain bool) {
	mounts, _ := proc.File(pid, "mountinfo") // else it has ended
	return In(string(mounts), link(pid, "ns/mnt"))
}

// In is Of by a proc_pid_mountinfo(5), and the name of its namespace.
func In(mountinfo, namespace string) (n id.Node, plain bool) {
	if !strings.Contains(mountinfo, dirPrefix) && !strings.Contains(mountinfo, " devpts mnt:[") {
		return 0, false
	}
	ownPts := false
	for _, m := range proc.Mounts(mountinfo) {
		if ownPts = ownPts || m.Dir == ptsDir && m.Source == namespace; m.Dir != "/dev" {
			continue
		}
		if n, plain = 0, plain || m.Source == namespace; m.Kind == treeKind {
			n = ParseDir(path.Base(m.Root))
		}
	}
	return n, plain && n != 0 || ownPts
}

func link(pid int, name string) string {
	to, _ := os.Readlink(fmt.Sprintf("/proc/%d/%s", pid, name)) // else it has ended
	return to
}

// Dwellers is a process of each namespace of a context. In a user namespace anybody could make what looks like one.
func Dwellers() (pids []int) {
	all, _ := proc.Numbers("/proc") // then there is none
	seen, users := map[string]bool{"": true}, link(os.Getpid(), "ns/user")
	for _, pid := range all {
		name := link(pid, "ns/mnt")
		if seen[name] || link(pid, "ns/user") != users || link(pid, "root") != "/" {
			continue
		}
		seen[name] = true
		if _, plain := Of(pid); plain {
			pids = append(pids, pid)
		}
	}
	return pids
}
