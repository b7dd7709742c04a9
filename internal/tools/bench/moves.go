package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/lab"
)

//go:embed programs/moves.c
var movesSource []byte

const (
	movesProgram = shareDir + "/moves"
	// What the nodes write to their root stays in the lab.
	movesInLab, benchInLab = "/srv/moves", "/srv/bench"
	// movesRounds is how often a figure takes turns with its floor, and movesTime how long one turn may take.
	movesRounds = 3
	movesTime   = 40 * time.Second
)

// moveRow is a figure of the group "moves".
type moveRow struct {
	figure, unit string
	args, name   string  // for programs/moves.c, and the name of the samples in its output
	limit        float64 // times the floor; 0: none
	floor        moveFloor
	criu         int // the size in MB with which CRIU is a peer; 0: it is none
}

// moveFloor is a sum of medians. Each term is a kind of floors.go, or arguments for programs/moves.c.
type moveFloor struct {
	name  string
	terms []string
}

func moveRows() []moveRow {
	var (
		start  = moveFloor{"floor: an empty Go program and /bin/true", []string{"start 0 33"}}
		stop   = moveFloor{"floor: stop, read smaps, run 2 programs", []string{"stop 1 9"}}
		fork   = moveFloor{"floor: the same and a fork", []string{"stop 1 9", "fork 10 9"}}
		memory = moveFloor{"floor: TLS into new pages", []string{floorMemory}}
		fault  = moveFloor{"floor: userfault and TLS round trip", []string{"fault 4 1", floorTrip}}
		pipe   = moveFloor{"floor: pipes relayed over TLS", []string{floorPipe}}
		tcp    = moveFloor{"floor: TCP relayed over TLS", []string{floorTCP}}
	)
	return []moveRow{
		{"onnode 2 true", ms, "onnode 0 33", "onnode", 2.6, start, 0},
		{"freeze, 1 MB", ms, "gap 1 9 post", "gap", 4.5, stop, 1},
		{"freeze, 1 MB, 20,000 descriptors on the node", ms, "crowd 1 9 post", "gap", 4.5, stop, 0},
		{"freeze, 1 MB, terminal, sockets and files", ms, "real 1 9 post", "gap", 0, stop, 0},
		{"freeze, 10 threads and 200 descriptors", ms, "busy 1 9 post", "gap", 10, stop, 0},
		{"freeze, 1 GB", ms, "gap 1000 3 post", "gap", 5, stop, 1000},
		{"1 GB migrated, post-copy", seconds, "whole 1000 1 post", "took", 1.9, memory, 0},
		{"1 GB migrated, pre-copy", seconds, "whole 1000 1 pre", "took", 0, memory, 0},
		{"1 GB migrated while frozen", seconds, "whole 1000 1 full", "took", 0, memory, 0},
		{"a missing page", us, "page 400 2", "page", 3.5, fault, 0},
		{"rfork, 10 MB", ms, "rfork 10 9", "rfork", 6, fork, 0},
		{"a levelled program that runs elsewhere", ms, "exec 0 19", "exec", 8, stop, 0},
		{"relayed pipe, writing", mbPerSec, "pipe 1 1", "away", 0.6, pipe, 0},
		{"relayed pipe, reading", mbPerSec, "pipe-in 1 1", "away", 0.6, pipe, 0},
		{"migrated TCP, sending", mbPerSec, "tcp 1 1 " + lab.Addr(3), "away", 0.55, tcp, 0},
		{"migrated TCP, receiving", mbPerSec, "tcp-in 1 1 " + lab.Addr(3), "away", 0.55, tcp, 0},
		{"migrated TCP, sending, IPv6", mbPerSec, "tcp 1 1 " + addr6(3), "away", 0.55, tcp, 0},
		{"migrated TCP, receiving, IPv6", mbPerSec, "tcp-in 1 1 " + addr6(3), "away", 0.55, tcp, 0},
		{"millions of rounds of a loop after migration", perSec, "compute 1 3", "away", 0, moveFloor{}, 0},
	}
}

// addr6 is the IPv6 address that startMoves gives a node.
func addr6(n id.Node) string { return fmt.Sprintf("fd85::%d", n) }

// measureMoves measures processes that go from node 1 to node 2 of a lab whose nodes have one root.
func measureMoves(ctx context.Context, s *site) (results []Result, err error) {
	defer func() { err = errors.Join(err, s.endLab()) }()
	if err := s.startMoves(ctx); err != nil {
		return nil, err
	}
	for _, row := range moveRows() {
		s.say("%s …", row.figure)
		r, err := s.measureMove(ctx, row)
		if err != nil {
			r.Error = err.Error()
		}
		results = append(results, r)
	}
	return results, nil
}

func (s *site) startMoves(ctx context.Context) (err error) {
	if err := compile(ctx, movesProgram, movesSource); err != nil {
		return err
	}
	s.lab, err = lab.Start(ctx, lab.Options{Name: fmt.Sprintf("bench-%d", os.Getpid()), Nodes: nodes,
		Profile: profileLAN, Binary: s.ssi, Root: "/", Timeout: labPatience})
	if err != nil {
		return err
	}
	for n := id.Node(1); n <= nodes; n++ {
		const add = `set -- $1 $(ip -br address show to $0); ip address add $1/64 dev ${2%@*} nodad`
		out, status, err := s.lab.Console(ctx, n, "sh", "-c", add, lab.Addr(n), addr6(n))
		if err != nil || status != 0 {
			return errors.Join(err, fmt.Errorf("add an IPv6 address to node %d: %s", n, out))
		}
	}
	return errors.Join(s.install(ctx, movesProgram, movesInLab), s.install(ctx, s.self, benchInLab),
		s.install(ctx, s.empty, "/srv/empty"))
}

// install copies a program into the root of the lab.
func (s *site) install(ctx context.Context, from, to string) error {
	program, err := os.Open(from)
	if err != nil {
		return err
	}
	defer program.Close()
	_, err = s.lab.Run(ctx, 1, lab.Cmd{Args: []string{"sh", "-c", "cat >$0 && chmod +x $0", to},
		Stdin: program, Stderr: os.Stderr, Dir: "/"})
	return err
}

func (s *site) measureMove(ctx context.Context, row moveRow) (Result, error) {
	r := Result{Figure: row.figure, Unit: row.unit}
	if row.limit > 0 {
		r.Budgets = []Budget{{Limit: row.limit, Times: true}}
	}
	got, terms := map[string][]float64{}, make([]map[string][]float64, len(row.floor.terms))
	for range movesRounds {
		for i, term := range row.floor.terms {
			if terms[i] == nil {
				terms[i] = map[string][]float64{}
			}
			if err := s.moves(ctx, term, terms[i]); err != nil {
				return r, err
			}
		}
		if err := s.moves(ctx, row.args, got); err != nil {
			return r, err
		}
	}
	r.Stats = statsOf(row.unit, got[row.name])
	if len(terms) > 0 {
		floor := Peer{Name: row.floor.name}
		for _, term := range terms {
			floor.Stats = floor.Stats.plus(statsOf(row.unit, term["floor"]))
		}
		r.Peers = append(r.Peers, floor)
	}
	if home := got["home"]; len(home) > 0 {
		r.Peers = append(r.Peers, Peer{Name: "before the migration", Stats: statsOf(row.unit, home)})
	}
	if row.name != "gap" && len(got["gap"]) > 0 {
		r.Note = fmt.Sprintf("the longest pause is %s ms", number(statsOf(ms, got["gap"]).Median))
	}
	if row.criu > 0 {
		r.Peers = append(r.Peers, criu(ctx, row.criu))
	}
	return r, nil
}

// moves runs programs/moves.c or a floor as a user of node 1, and adds the samples that it prints to got.
func (s *site) moves(ctx context.Context, args string, got map[string][]float64) error {
	ctx, cancel := context.WithTimeout(ctx, movesTime)
	defer cancel()
	out, err := os.Create(filepath.Join(base, "moves.out"))
	if err != nil {
		return err
	}
	defer out.Close()
	argv := append([]string{movesInLab}, strings.Fields(args)...)
	if len(argv) == 2 {
		argv = []string{benchInLab, jobArg, jobFloor, fmt.Sprintf(`{"argv":[%q]}`, args)}
	}
	status, err := s.lab.Run(ctx, 1, lab.Cmd{Args: argv, Stdout: out, Stderr: os.Stderr, Dir: "/"})
	if err == nil && status != 0 {
		err = fmt.Errorf("%s: status %d", args, status)
	}
	text, failed := os.ReadFile(out.Name())
	err = errors.Join(err, failed)
	for line := range strings.Lines(string(text)) {
		name, number, _ := strings.Cut(strings.TrimSpace(line), " ")
		v, bad := strconv.ParseFloat(number, 64)
		got[name], err = append(got[name], v), errors.Join(err, bad)
	}
	return err
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndexByte(text, '\n')+1:]
}

// criu is how long CRIU takes to dump the program into memory and to restore it, on this machine.
func criu(ctx context.Context, size int) Peer {
	var got samples
	err := roundTrips(ctx, size, &got)
	return peer("criu dump and restore, no network", ms, got, err)
}

func roundTrips(ctx context.Context, size int, got *samples) error {
	if out, err := exec.CommandContext(ctx, "criu", "check").CombinedOutput(); err != nil {
		why := strings.Join(slices.Compact(strings.Split(strings.TrimSpace(string(out)), "\n")), "; ")
		return fmt.Errorf("it does not start here: criu check: %w: %s", err, why)
	}
	dir := filepath.Join(base, "criu")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	for range 3 {
		took, err := roundTrip(ctx, size, dir)
		if err != nil {
			return err
		}
		got.Durations = append(got.Durations, took)
	}
	return nil
}

func roundTrip(ctx context.Context, size int, dir string) (time.Duration, error) {
	cmd := exec.CommandContext(ctx, movesProgram, "sleep", strconv.Itoa(size), "0")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return 0, err
	}
	_, _ = io.Copy(io.Discard, out) // until it has its memory
	pid, began := cmd.Process.Pid, time.Now()
	err = command(ctx, "criu", "dump", "--tree", strconv.Itoa(pid), "--images-dir", dir)
	_, _ = cmd.Process.Kill(), cmd.Wait() // the dump has killed it, and its PID is needed
	if err == nil {
		err = command(ctx, "criu", "restore", "--restore-detached", "--restore-sibling", "--images-dir", dir)
	}
	if err != nil {
		return 0, errors.New(lastLine(err.Error()))
	}
	took := time.Since(began)
	_ = unix.Kill(pid, unix.SIGKILL) // it is a child again
	_, err = unix.Wait4(pid, nil, unix.WALL, nil)
	return took, err
}
