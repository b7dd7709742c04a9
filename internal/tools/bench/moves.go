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

	"ssi/internal/api"
	"ssi/lab"
)

//go:embed programs/moves.c
var movesSource []byte

const (
	movesProgram = shareDir + "/moves"
	movesInLab   = "/srv/moves" // what the nodes write to their root stays in the lab
	gapMoves     = 30
	// movesTime is how long one run of the program may take.
	movesTime = 90 * time.Second
)

// measureMoves measures processes that go from node 1 to node 2 of a lab whose nodes have one root.
func measureMoves(ctx context.Context, s *site) (results []Result, err error) {
	if err := compile(ctx, movesProgram, movesSource); err != nil {
		return nil, err
	}
	s.lab, err = lab.Start(ctx, lab.Options{Name: fmt.Sprintf("bench-%d", os.Getpid()), Nodes: nodes,
		Profile: profileLAN, Binary: s.ssi, Root: "/", Timeout: labPatience})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.endLab()) }()
	program, err := os.Open(movesProgram)
	if err != nil {
		return nil, err
	}
	defer program.Close()
	if _, err := s.lab.Run(ctx, 1, lab.Cmd{Args: []string{"sh", "-c", "cat >$0 && chmod +x $0", movesInLab},
		Stdin: program, Stderr: os.Stderr, Dir: "/"}); err != nil {
		return nil, err
	}
	// add runs the program, and makes figures of what it prints under their names.
	add := func(args string, figures ...named) {
		got, err := s.moves(ctx, args)
		for _, f := range figures {
			if f.Stats = statsOf(f.Unit, got[f.name]); err != nil {
				f.Error = err.Error()
			} else if home := got["home"]; len(home) > 0 {
				f.Peers = []Peer{{Name: "before the move", Stats: statsOf(f.Unit, home)}}
			}
			results = append(results, f.Result)
		}
	}
	gap := []Budget{{Limit: 10}, {Limit: 25, Worst: true}}
	for _, size := range []int{1, 100, 1000, 4000} {
		add(fmt.Sprintln("gap", size, gapMoves, api.MemoryPost), named{"gap", Result{
			Figure: fmt.Sprintf("move of %d MB, longest gap, post-copy", size), Unit: ms, Budgets: gap,
			Peers: []Peer{criu(ctx, size)}}})
	}
	for _, how := range []string{api.MemoryPost, api.MemoryPre, api.MemoryFull} {
		add("whole 1000 5 "+how,
			named{"took", Result{Figure: "1000 MB all on the target, --memory " + how, Unit: seconds,
				Budgets: []Budget{{Limit: 1}}}},
			named{"gap", Result{Figure: "its longest gap", Unit: ms}})
	}
	add(fmt.Sprintln("busy 1", gapMoves, api.MemoryFull), named{"gap", Result{
		Figure: "move of 10 threads and 200 descriptors, longest gap", Unit: ms, Budgets: []Budget{{Limit: 20}}}})
	add("page 400 5", named{"page", Result{Figure: "a page that has not come", Unit: us,
		Budgets: []Budget{{Limit: 80}}}})
	add("rfork 10 10", named{"rfork", Result{Figure: "rfork of 10 MB", Unit: ms, Budgets: []Budget{{Limit: 5}}}},
		named{"rate", Result{Figure: "the same, one after the other", Unit: perSec, Budgets: []Budget{{Limit: 200}}}})
	add("compute 1 9", named{"away", Result{Figure: "millions of rounds of a loop after a move", Unit: perSec,
		Budgets: []Budget{{Limit: 0.99, Times: true}}}})
	add("pipe 1 5", named{"away", Result{Figure: "a relayed pipe", Unit: mbPerSec, Budgets: []Budget{{Limit: 500}}}})
	add("tcp 1 5 "+lab.Addr(3), named{"away", Result{Figure: "TCP to node 3 through a moved socket", Unit: mbPerSec,
		Budgets: []Budget{{Limit: 0.7, Times: true}}}})
	return results, nil
}

// named is a figure whose samples the program prints after a name.
type named struct {
	name string
	Result
}

// moves runs the program as a user of node 1.
func (s *site) moves(ctx context.Context, args string) (map[string][]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, movesTime)
	defer cancel()
	out, err := os.Create(filepath.Join(base, "moves.out"))
	if err != nil {
		return nil, err
	}
	defer out.Close()
	status, err := s.lab.Run(ctx, 1, lab.Cmd{Args: append([]string{movesInLab}, strings.Fields(args)...),
		Stdout: out, Stderr: os.Stderr, Dir: "/"})
	if err == nil && status != 0 {
		err = fmt.Errorf("moves %s: status %d", strings.TrimSpace(args), status)
	}
	text, failed := os.ReadFile(out.Name())
	err = errors.Join(err, failed)
	got := map[string][]float64{}
	for line := range strings.Lines(string(text)) {
		name, number, _ := strings.Cut(strings.TrimSpace(line), " ")
		v, bad := strconv.ParseFloat(number, 64)
		got[name], err = append(got[name], v), errors.Join(err, bad)
	}
	return got, err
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
