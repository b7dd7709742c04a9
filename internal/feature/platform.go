package feature

import (
	"io/fs"
	"os"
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
			Todo: "disable SELinux, or run `fixfiles onboot` before the next boot without ssi"})
	}
	return results
}

// Unsupported returns a line for each property of this machine that ssi does not support, with what does not work.
func Unsupported() (lines []string) {
	for _, r := range platform(Options{}) {
		lines = append(lines, r.Name+": "+r.Text+"; "+r.Todo)
	}
	return lines
}
