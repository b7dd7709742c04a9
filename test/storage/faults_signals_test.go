package storage_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
)

// signalDaemons signals the daemons of node n whose names match a pattern, and reports whether there were any. It works
// from the host, because a node with services cannot run a command while its root is unavailable.
func (c *faultRun) signalDaemons(n id.Node, pattern string, signal unix.Signal) (sent bool) {
	root, err := c.Root(c.Context(), n)
	if err != nil {
		return false
	}
	node, err := os.Readlink(filepath.Dir(root) + "/ns/net")
	if err != nil {
		return false
	}
	read := func(file string) string { b, _ := os.ReadFile(file); return string(b) }
	name, parentOf := regexp.MustCompile("^ssi\x00("+pattern+")\x00$"), regexp.MustCompile(`PPid:\t(\d+)`)
	isInit := regexp.MustCompile(fmt.Sprintf(`NSpid:.*\t(1|%d)\n`, keeper.WorldPID))
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		// The command line comes last, because reading it can wait for a page fault of the process.
		if ns, _ := os.Readlink(dir + "/ns/net"); ns != node {
			continue
		}
		status := read(dir + "/status")
		if hasUserPID(status) {
			continue
		}
		parent := parentOf.FindStringSubmatch(status)
		if parent != nil && isInit.MatchString(read("/proc/"+parent[1]+"/status")) && name.MatchString(read(dir+"/cmdline")) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			sent = unix.Kill(pid, signal) == nil || sent
		}
	}
	return sent
}

// hasUserPID reports whether the status file of a process shows a PID from a node's range. Until a new command has
// called execve, only that tells it from the spawn daemon. If it were stopped then, nothing would continue it.
func hasUserPID(status string) bool {
	pids := string(proc.Field([]byte(status), "NSpid"))
	pid, _ := strconv.Atoi(pids[strings.LastIndex(pids, "\t")+1:])
	return pid >= 1<<id.PIDShift
}
