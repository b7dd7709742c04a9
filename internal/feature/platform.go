package feature

import (
	"io/fs"
	"os"
	"regexp"
	"runtime"
	"strings"
)

// platform reports the platforms on which a node starts, but is not part of a single system.
func platform(Options) []Result { return platformIn(os.DirFS("/"), runtime.GOARCH) }

func platformIn(root fs.FS, arch string) (results []Result) {
	if arch != "amd64" {
		results = append(results, Result{Area: "platform", Name: "processor", Level: Missing,
			Text: "on " + arch + ", signals, priorities and IPC do not reach other nodes, processes cannot migrate, " +
				"and no machine can boot from the network",
			Todo: "use x86-64"})
	}
	if mode, _ := fs.ReadFile(root, "sys/fs/selinux/enforce"); strings.TrimSpace(string(mode)) == "1" {
		results = append(results, Result{Area: "platform", Name: "SELinux", Level: Missing,
			Text: "it is enforcing, but ssi as init loads no policy, so programs run unconfined and new files " +
				"get no labels",
			Todo: relabel})
	} else if SELinuxUnloaded(root) {
		results = append(results, Result{Area: "platform", Name: "SELinux", Level: Warn,
			Text: "it is configured, but no policy is loaded, so programs run unconfined and new files get no labels",
			Todo: relabel})
	}
	return results
}

const relabel = "disable SELinux, or expect the next boot without ssi to relabel all files and reboot"

// SELinuxUnloaded reports whether the system in root is configured for SELinux, but runs without a policy.
func SELinuxUnloaded(root fs.FS) bool {
	config, _ := fs.ReadFile(root, "etc/selinux/config") // missing without SELinux
	_, err := fs.Stat(root, "sys/fs/selinux/enforce")    // whoever loads the policy mounts this
	return err != nil && regexp.MustCompile(`(?mi)^\s*SELINUX=\s*"?(enforcing|permissive)`).Match(config)
}

// Unsupported returns a line for each property of the system in root that ssi does not support, with what does not
// work.
func Unsupported(root string) (lines []string) {
	for _, r := range platformIn(os.DirFS(root), runtime.GOARCH) {
		lines = append(lines, r.Name+": "+r.Text+"; "+r.Todo)
	}
	return lines
}
