// Command bench measures ssi against its speed and size targets and prints one table. Each figure is compared with a
// distribution program that does the same work (ssh, etcd, pdsh, strace, CRIU) or with the underlying primitives
// (fork and exec, TLS, TCP). Run make bench, or go run . -ssi PATH in this directory. The command is a separate Go
// module.
//
// # Isolation
//
// The command re-executes itself in new mount and network namespaces. Its sshd and etcd, with their keys, tmpfs data
// and addresses, are therefore private and disappear however the command exits. The ssi nodes form a lab (package
// lab), which has its own namespaces. For measurements inside a node, the command runs itself there with a job as
// its argument (job.go) and prints the samples as JSON. Benchmarks that must avoid a language runtime are written in
// C (programs) and compiled when their group starts.
//
// # Method
//
// Latency is sampled per call, and rates per 250 ms window. Each figure is the median of its samples, shown with the
// worst 1% and the best. A figure and its baselines are measured consecutively in the same run, with the same code
// where possible. If a target is a ratio to native performance, two workers alternate (worker.go). One is started by
// a login and has the seccomp filter and the cluster-wide /proc. The other has neither, and runs on the same node's
// console or in its own PID namespace. Each budget names the number that it is checked against. The command fails
// only if it cannot take a measurement, not if a figure exceeds its budget.
//
// # Goroutines and limits
//
// Each function waits for the goroutines that it starts, and every process is killed with its parent. -timeout
// limits the whole run, and each wait has its own deadline. There are no locks; samples are collected per goroutine.
//
// The command must never be linked into ssi, change the host's network, mounts or configuration, or compare figures
// from different machines.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// jobArg as first argument makes this program do one job, insideArg the whole
// run.
const (
	jobArg    = "-job"
	insideArg = "-inside"
)

func main() { os.Exit(run(os.Args)) }

func run(args []string) int {
	if len(args) > 2 && args[1] == jobArg {
		if err := runJob(args[2], args[3:]); err != nil {
			fmt.Fprintf(os.Stderr, "bench: %s: %v\n", args[2], err)
			return 1
		}
		return 0
	}
	if len(args) > 1 && args[1] == insideArg {
		return bench(args[2:])
	}
	if _, err := parse(args[1:]); err != nil { // before anything is started
		if errors.Is(err, flag.ErrHelp) {
			return 0
		}
		return 2
	}
	status, err := inside(args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		return 1
	}
	return status
}

// options are the command line.
type options struct {
	ssi      string
	only     []string
	json     bool
	markdown bool
	timeout  time.Duration
	args     []string // as given
}

func parse(args []string) (options, error) {
	o := options{args: args}
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	var only string
	f.StringVar(&o.ssi, "ssi", "./ssi", "the binary to measure")
	f.StringVar(&only, "only", "", "measure only these, separated by commas: "+strings.Join(groupNames(), " "))
	f.BoolVar(&o.json, "json", false, "print everything as JSON")
	f.BoolVar(&o.markdown, "markdown", false, "print a table for docs/benchmarks.md")
	f.DurationVar(&o.timeout, "timeout", 30*time.Minute,
		"end the run after this time; what is not measured by then has failed")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	if f.NArg() > 0 {
		err := fmt.Errorf("bench: %q: no arguments are expected", f.Arg(0))
		fmt.Fprintln(os.Stderr, err)
		return o, err
	}
	if only != "" {
		o.only = strings.Split(only, ",")
	}
	for _, name := range o.only {
		if !slices.Contains(groupNames(), name) {
			err := fmt.Errorf("bench: no figure %q: there are %s", name, strings.Join(groupNames(), ", "))
			fmt.Fprintln(os.Stderr, err)
			return o, err
		}
	}
	return o, nil
}

// group is figures that are measured together.
type group struct {
	name    string
	measure func(context.Context, *site) ([]Result, error)
	use     labUse
}

type labUse int

const (
	noLab  labUse = iota // the common lab must not run when it begins: it would disturb
	anyLab               // it does not matter
	common               // the common lab
)

// groups is all figures in the order they are measured and shown: first those
// that leave the common lab as it was.
func groups() []group {
	return []group{
		{"size", measureSize, anyLab},
		{"idle", measureIdle, noLab},
		{"onnode", measureOnnode, common},
		{"dd", measureDD, common},
		{"ps", measurePS, common},
		{"registry", measureRegistry, common},
		{"memory", measureMemory, common},
		{"gate", measureGate, common},
		{"work", measureWork, common},
		{"pauses", measurePauses, common},
		{"failover", measureFailover, common},
		{"proc", measureProc, noLab},
		{"ics", measureCalls, noLab},
		{"bulk", measureBulk, noLab},
		{"moves", measureMoves, noLab},
		{"lab", measureLab, noLab},
		{"start", measureStart, noLab},
	}
}

func groupNames() []string {
	var names []string
	for _, g := range groups() {
		names = append(names, g.name)
	}
	return names
}

// bench is the run, in its own namespaces.
func bench(args []string) int {
	o, err := parse(args)
	if err != nil {
		return 2
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM, unix.SIGHUP)
	defer stop()
	ctx, cancel := context.WithTimeoutCause(ctx, o.timeout, fmt.Errorf("the run took longer than %v", o.timeout))
	defer cancel()
	rep, err := measure(ctx, o)
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		return 1
	}
	print := rep.text
	switch {
	case o.json:
		print = rep.json
	case o.markdown:
		print = rep.markdown
	}
	if err := print(os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		return 1
	}
	if ctx.Err() != nil || rep.failed() {
		return 1
	}
	return 0
}

func measure(ctx context.Context, o options) (_ *report, err error) {
	binary, err := filepath.Abs(o.ssi)
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(binary); err != nil {
		return nil, fmt.Errorf("%w: build it by `make build`, or name it by -ssi", err)
	}
	s, err := newSite(ctx, binary)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	rep := newReport(ctx, o, binary)
	for _, g := range groups() {
		if len(o.only) > 0 && !slices.Contains(o.only, g.name) {
			continue
		}
		began := time.Now()
		results, err := measureGroup(ctx, s, g)
		if err != nil {
			if ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			results = append(results, Result{Group: g.name, Figure: g.name, Error: err.Error()})
			s.say("%s: %v", g.name, err)
		}
		for i := range results {
			results[i].Group = g.name
		}
		rep.Results = append(rep.Results, results...)
		s.say("%s: done after %.1f s", g.name, time.Since(began).Seconds())
		if ctx.Err() != nil {
			break
		}
	}
	return rep, nil
}

func measureGroup(ctx context.Context, s *site, g group) ([]Result, error) {
	var err error
	switch g.use {
	case noLab:
		err = s.endLab()
	case common:
		err = s.startCommon(ctx, profileFast)
	case anyLab:
	}
	if err != nil {
		return nil, err
	}
	s.say("%s …", g.name)
	return g.measure(ctx, s)
}

// say tells on stderr how far the run is.
func (s *site) say(format string, args ...any) {
	_, _ = fmt.Fprintf(io.Writer(os.Stderr), "bench: "+format+"\n", args...)
}
