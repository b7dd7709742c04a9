package keeper

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// HandOverMark is a file that the node role has while disks may move between nodes. Before PID 1 ends the role cfs it
// sends the node role SigHandOver, and waits for HandOverTime that this removes the file.
const (
	HandOverMark = RunDir + "/hand-over"
	SigHandOver  = unix.SIGUSR1
	HandOverTime = 20 * time.Second
)

// Files through which the cfs daemon informs other processes.
const (
	// SyncHookMark exists if the kernel reports sync(2) and syncfs(2) to the daemon.
	SyncHookMark = RunDir + "/cfs-sync-hook"
	// StoringMark is rewritten every second while a shutdown has to wait for data to reach a server.
	StoringMark = RunDir + "/cfs-storing"
	// UnsavedMark exists if a shutdown has failed to store all data.
	UnsavedMark = RunDir + "/cfs-unsaved"
)

// CFSSocket is where the role cfs listens. It is there on nodes that have that role, which lasts then.
const CFSSocket = RunDir + "/cfs.sock"

// IODSocket is the same for the role iod.
const IODSocket = RunDir + "/iod.sock"

// LastingRoles is the roles that run all the time while a node serves.
func LastingRoles() []string { return []string{"init", "node", "mount", "spawn", "rexecd"} }

// PassingRoles is the other roles that are processes of the system and not of a user. Nobody sees any of them in
// /proc, and what a program does to all processes does not reach them.
func PassingRoles() []string {
	return []string{"boot", "getty", "initctl", "world", "ssi-place", "bootfiles", "modprobe", "fstab", "relay", "pam",
		"cfs", "hook", "iod", "preflight", "bootdisk"}
}

// RoleOf is which of LastingRoles, cfs and iod a process is, or "". The caller is a role, of any version.
func RoleOf(pid int) string {
	dir := "/proc/" + strconv.Itoa(pid)
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil || st.Uid != 0 {
		return ""
	}
	var line [256]byte                                                        // each signal to a group comes here
	n, _ := sys.ReadFileAt(unix.AT_FDCWD, []byte(dir+"/status\x00"), line[:]) // it has ended
	name, status, _ := strings.Cut(strings.TrimPrefix(string(line[:max(n, 0)]), "Name:\t"), "\n")
	// Users can name a set-user-ID program as they like. And their command lines may have to be waited for.
	if !strings.Contains(status, "\nUid:\t0\t") || !IsOurName(name) {
		return ""
	}
	childOf := func(parent int) bool { return strings.Contains(status, "\nPPid:\t"+strconv.Itoa(parent)+"\n") }
	if init := os.Getppid(); pid != init && !childOf(init) && !childOf(os.Getpid()) {
		return "" // it is of another node, as in a lab on this one
	}
	n, _ = sys.ReadFileAt(unix.AT_FDCWD, []byte(dir+"/cmdline\x00"), line[:])
	rest, ours := strings.CutPrefix(string(line[:max(n, 0)]), "ssi\x00")
	role, args, _ := strings.Cut(rest, "\x00")
	if !ours || args != "" || role != "iod" && role != "cfs" && !slices.Contains(LastingRoles(), role) {
		return ""
	}
	return role
}

// IsOurName reports whether a role may have a name (proc_pid_comm(5)). It is "exe" by way of /proc/self/exe.
func IsOurName(comm string) bool {
	return comm == "ssi" || comm == "exe" || strings.HasPrefix(filepath.Base(Exe()), comm)
}

// IsRole reports whether a process with this user and command line is a lasting or passing role. These are outside the
// process space, even if they have a PID of the node's range or a thread in the users' mount namespace.
func IsRole(uid uint32, cmdline []byte) bool {
	rest, ok := bytes.CutPrefix(cmdline, []byte("ssi\x00"))
	if !ok || uid != 0 {
		return false
	}
	role, args, _ := bytes.Cut(rest, []byte("\x00"))
	if string(role) == "node" || string(role) == "cfs" { // the names of commands, too
		return len(args) == 0
	}
	return slices.Contains(slices.Concat(LastingRoles(), PassingRoles()), string(role))
}
