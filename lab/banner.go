package lab

import (
	"fmt"
	"strings"
	"time"
)

// banner returns the text that precedes the shell of `ssi lab run`. It offers only what works in this lab.
func banner(program string, o *Options, took time.Duration) string {
	var b strings.Builder
	offer := func(command, effect string) { fmt.Fprintf(&b, "  %-41s # %s\n", command, effect) }
	fmt.Fprintf(&b, "Lab %q is up after %.1f s. This is a shell on node 1 of %d. Try:\n", o.Name, took.Seconds(),
		o.Nodes)
	offer("cluster", "list the nodes")
	offer("onall uname -n", "run a command on all of them")
	if o.Nodes > 1 && (o.CFS || o.oneRoot()) {
		offer("echo hello >/note; onnode 2 cat /note", "they share their files")
	}
	if o.Nodes > 1 && o.VM == nil {
		offer("sh -c 'uname -n; migrate 2 $$; uname -n'", "move a running process")
	}
	offer("ssi status", "check the cluster's health")
	b.WriteString("In another terminal of the host:\n")
	lab := program + " lab" + nameFlag(o.Name)
	if o.VM == nil {
		offer(lab+" web", "print a link to the web view")
	}
	if o.Nodes > 2 {
		offer(lab+" crash 3", "cut the power of a node")
	}
	offer(lab+" --help", "list the other commands")
	b.WriteString("Leaving the shell (exit, ^D) removes the lab.\n")
	return b.String()
}
