// Command check runs the steps of `make test` at the same time and tells in one
// place what came of them: go run ./internal/tools/check NAME=COMMAND…
//
// A step is a command of bash(1). One after -- begins when those before have ended, but
// for those whose name begins with a plus: they run beside all others. The output of
// `go test -json` in it is read: each package is shown when it ends, and at the end there
// are the tests that were left out, the slowest, the time of each step, what failed with
// all it said, and the closing lines of go test. Other output is shown if its step fails.
// Steps that fail end no others.
//
// Each step has a goroutine, and main waits for all; a lock guards the report. An
// interrupt from the keyboard reaches the steps too, which end by it. The program
// must never be linked into ssi.
package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"time"
)

func main() {
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, os.Interrupt) // the report is written all the same
	r := newReport(os.Stdout)
	var wg, beside sync.WaitGroup
	for _, step := range os.Args[1:] {
		if step == "--" {
			wg.Wait()
			if len(interrupted) > 0 {
				break
			}
			continue
		}
		name, command, ok := strings.Cut(step, "=")
		if !ok {
			fmt.Fprintln(os.Stderr, "usage: check [+]NAME=COMMAND… [-- [+]NAME=COMMAND…]")
			os.Exit(2)
		}
		if own, ok := strings.CutPrefix(name, "+"); ok {
			beside.Go(func() { run(r, own, command) })
			continue
		}
		wg.Go(func() { run(r, name, command) })
	}
	wg.Wait()
	beside.Wait()
	if !r.end() {
		os.Exit(1)
	}
}

// run runs a step.
func run(r *report, name, command string) {
	cmd := exec.Command("bash", "-euo", "pipefail", "-c", command)
	out, w := io.Pipe()
	cmd.Stdout, cmd.Stderr = w, w
	begun := time.Now()
	var wg sync.WaitGroup
	var said []string
	wg.Go(func() {
		for lines := bufio.NewReader(out); ; {
			line, err := lines.ReadString('\n')
			if line != "" && !r.event(line) {
				said = append(said, line)
			}
			if err != nil {
				return
			}
		}
	})
	err := cmd.Run()
	_ = w.Close()
	wg.Wait()
	s := step{name: name, took: time.Since(begun), said: strings.Join(said, ""), err: err}
	if cmd.ProcessState != nil {
		s.processor = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	r.step(s)
}
