// Command check runs the steps of `make test` concurrently and prints a combined report:
//
//	go run ./internal/tools/check [-skips FILE] NAME=COMMAND…
//
// A step is a bash(1) command. Steps after -- start when the earlier steps have finished, except that steps whose
// name begins with a plus sign run alongside all others. Output from `go test -json` is parsed, and each package is
// shown when it finishes. The final report lists the skipped and slowest tests, the duration of each step, each
// failure with its full output, and the summary lines of go test. Other output is shown only if its step fails. A
// failed step does not stop the others. Retries and expected failures (see package testkit) are always listed.
//
// With -skips, a test that no step ran fails the run, unless a regular expression in FILE matches its name or reason.
//
// Each step has a goroutine, and main waits for them; a lock guards the report. A keyboard interrupt also terminates
// the steps. The command must never be linked into ssi.
package main

import (
	"bufio"
	"flag"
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
	skips := flag.String("skips", "", "allow only the skipped tests that `FILE` lists")
	flag.Parse()
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, os.Interrupt) // the report is written all the same
	r := newReport(os.Stdout)
	if *skips != "" {
		var err error
		if r.allowedSkips, err = readSkips(*skips); err != nil {
			fmt.Fprintln(os.Stderr, "check:", err)
			os.Exit(2)
		}
	}
	var wg, beside sync.WaitGroup
	for _, step := range flag.Args() {
		if step == "--" {
			wg.Wait()
			if len(interrupted) > 0 {
				break
			}
			continue
		}
		name, command, ok := strings.Cut(step, "=")
		if !ok {
			fmt.Fprintln(os.Stderr, "usage: check [-skips FILE] [+]NAME=COMMAND… [-- [+]NAME=COMMAND…]")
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
