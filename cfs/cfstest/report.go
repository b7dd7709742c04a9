package cfstest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	maxLog   = 256 << 10
	dumpTime = 5 * time.Second
)

// report prints what tells why a cluster has failed.
func (p *parent) report(why error) {
	stacks := kernelStacks()
	for node := Server; node <= p.Nodes; node++ {
		d, err := p.daemon(node)
		if err != nil || d.dead() {
			continue
		}
		_ = d.Signal(unix.SIGCONT)
		if !within(dumpTime, func() { _ = p.ask(node, "Dump", none{}, &none{}) }) {
			_ = d.Signal(unix.SIGQUIT) // which a runtime that has stopped the world still answers
			_ = poll(dumpTime, "its dump", d.dead)
		}
	}
	var logs string
	_ = p.Logs(none{}, &logs)
	fmt.Fprintf(os.Stderr, "cfstest: %v\n---- threads that wait in the kernel\n%s%s", why, stacks, logs)
}

// Logs is the end of each log.
func (p *parent) Logs(_ none, logs *string) error {
	for node := Server; node <= p.Nodes; node++ {
		if text, err := os.ReadFile(p.log(node)); err == nil && len(text) > 0 {
			*logs += fmt.Sprintf("---- log of the %s\n%s", name(node), text[max(0, len(text)-maxLog):])
		}
	}
	return nil
}

// kernelStacks lists the threads of this mount namespace that are in FUSE or cannot be interrupted.
func kernelStacks() string {
	var b strings.Builder
	threads, _ := filepath.Glob("/proc/[0-9]*/task/*") // the pattern is well-formed
	own := namespace("self")
	for _, thread := range threads {
		if namespace(strings.TrimPrefix(thread, "/proc/")) != own {
			continue
		}
		if s, calls := state(thread), stack(thread); s == "D" || strings.Contains(calls, "fuse") {
			comm, _ := os.ReadFile(thread + "/comm")
			fmt.Fprintf(&b, "%s %s %s%s", thread, s, comm, calls)
		}
	}
	return b.String()
}
