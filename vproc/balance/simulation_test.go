package balance

import (
	"fmt"
	"math"
	"os"
	"strings"
	"testing"
	"time"
)

// eachWorld runs a test on clusters of several sizes, each with several seeds.
func eachWorld(t *testing.T, f func(t *testing.T, fresh func() *world)) {
	for _, c := range []struct{ nodes, seeds int }{{4, 20}, {16, 5}, {127, 1}} {
		for seed := range uint64(c.seeds) {
			t.Run(fmt.Sprintf("%d nodes, seed %d", c.nodes, seed), func(t *testing.T) {
				f(t, func() *world { return newWorld(seed, c.nodes, 2) })
			})
		}
	}
}

// settled fails unless nothing moves any more.
func settled(t *testing.T, w *world) {
	t.Helper()
	before := w.moves
	if w.run(70 * time.Second); w.moves != before {
		t.Errorf("%d moves more", w.moves-before)
	}
}

func TestBurstConverges(t *testing.T) {
	eachWorld(t, func(t *testing.T, fresh func() *world) {
		w := fresh()
		n := len(w.nodes)
		for range 4 * n {
			w.start(0, forever)
		}
		w.run(2*time.Second + time.Duration(4*n-4-MaxMoves)*moveEvery)
		if least, most := w.spread(); least != 4 || most != 4 || w.moves != 4*n-4 {
			t.Errorf("%d to %d on a node after %d moves", least, most, w.moves)
		}
		settled(t, w)
	})
}

// All nodes but one become busy at the same moment.
func TestNoHerd(t *testing.T) {
	eachWorld(t, func(t *testing.T, fresh func() *world) {
		w := fresh()
		for i := range 6 * (len(w.nodes) - 1) {
			w.start(1+i/6, forever)
		}
		w.run(20 * time.Second)
		// There is room for 5. Reports that are late let a few more come.
		if idle := w.nodes[0]; len(idle.jobs) < 4 || idle.peak > 8 || w.moves > 11 {
			t.Errorf("the idle node has %d and had %d, after %d moves", len(idle.jobs), idle.peak, w.moves)
		}
		settled(t, w)
	})
}

// One process more than can be shared out evenly stays where it is.
func TestNoPingPong(t *testing.T) {
	eachWorld(t, func(t *testing.T, fresh func() *world) {
		w := fresh()
		for i := range 2*len(w.nodes) + 1 {
			w.start(i%len(w.nodes), forever)
		}
		settled(t, w)
	})
}

// What is there at one look only moves nothing.
func TestSpikes(t *testing.T) {
	eachWorld(t, func(t *testing.T, fresh func() *world) {
		w := fresh()
		for i := range 3 * len(w.nodes) {
			w.start(i/3, forever)
		}
		for range 10 {
			w.run(3 * Tick)
			for range 5 {
				w.start(0, Tick/5).fixed = true // they take 0.8 ticks
			}
		}
		if w.moves > 0 {
			t.Errorf("%d moves", w.moves)
		}
	})
}

// Programs that cannot move come and go in step with the looks, or not.
func TestPulses(t *testing.T) {
	eachWorld(t, func(t *testing.T, fresh func() *world) {
		w := fresh()
		for i := range w.nodes {
			w.start(i, forever)
			w.start(i, forever)
			pulse := 1 + w.rand.IntN(60)
			for range 3 {
				j := w.start(i, forever)
				j.fixed, j.pulse = true, pulse
			}
		}
		w.run(2 * time.Minute)
		t.Logf("%d moves, at most %d of one", w.moves, w.most)
		if w.bounces > 0 || w.most > 6 {
			t.Errorf("%d moves, %d to and fro", w.moves, w.bounces)
		}
	})
}

// Bursts of programs whose lifetimes have a Pareto distribution begin on a quarter of the nodes.
func TestHeavyTails(t *testing.T) {
	eachWorld(t, func(t *testing.T, fresh func() *world) {
		play := func(moving bool) *world {
			w, users := fresh(), fresh().rand
			w.moving = moving
			for range 60 {
				for i := range len(w.nodes) / 4 {
					for n := users.IntN(30) * (users.IntN(4) / 3); n > 0; n-- {
						w.start(i, time.Duration(min(60, 0.15/(1-users.Float64()))*float64(time.Second)))
					}
				}
				w.run(time.Second)
			}
			for w.ended < int(w.lastPID) {
				w.run(time.Second)
			}
			return w
		}
		without, with := play(false), play(true)
		t.Logf("%v instead of %v; %d moves of %d, at most %d of one", with.elapsed, without.elapsed, with.moves,
			with.ended, with.most)
		if with.elapsed > without.elapsed*3/5 || with.bounces > 0 || with.moves > with.ended*2/3 || with.most > 4 {
			t.Errorf("that is too little for so many moves; %d to and fro", with.bounces)
		}
	})
}

// The steps of a real build are run as by make -j, four times over, with a job for each CPU of four nodes.
func TestRecordedBuild(t *testing.T) {
	text, err := os.ReadFile("testdata/build.txt")
	if err != nil {
		t.Fatal(err)
	}
	var steps []time.Duration
	for line := range strings.Lines(strings.Repeat(string(text), 4)) {
		if line[0] == '#' {
			continue
		}
		d, err := time.ParseDuration(strings.TrimSpace(line))
		if err != nil {
			t.Fatal(err)
		}
		steps = append(steps, d)
	}
	build := func(moving, placing bool) *world {
		w := newWorld(1, 4, 2)
		w.moving, w.placing = moving, placing
		for w.ended < len(steps) {
			for next := int(w.lastPID); next < min(len(steps), w.ended+8); next++ {
				w.start(0, steps[next])
			}
			w.run(step)
		}
		t.Logf("moving %v, placing %v: %v, %d moves", moving, placing, w.time(), w.moves)
		return w
	}
	alone, moved, both := build(false, false), build(true, false), build(true, true)
	if moved.time() > alone.time()*3/4 || both.time() > alone.time()/2 || moved.most > 1 || both.moves > len(steps)/20 {
		t.Error("that is too little for so many moves")
	}
}

func TestUnequalNodes(t *testing.T) {
	w := newWorld(1, 4, 2)
	w.nodes[1].CPUs, w.nodes[2].Speed, w.nodes[3].MemPressure = 6, 2000, 50
	for range 12 {
		w.start(0, forever)
	}
	w.run(10 * time.Second)
	for i, want := range []int{2, 6, 4, 0} {
		if got := len(w.nodes[i].jobs); got != want {
			t.Errorf("node %d has %d, want %d", i+1, got, want)
		}
	}
	settled(t, w)
}

func TestNonsense(t *testing.T) {
	for i, lie := range []func(*Load){
		func(l *Load) { l.Recent = math.NaN() }, func(l *Load) { l.Recent = math.Inf(-1) },
		func(l *Load) { l.Running = -5 }, func(l *Load) { l.Running = math.MaxInt },
		func(l *Load) { l.CPUs = 0 }, func(l *Load) { l.CPUs = 1 << 30 },
		func(l *Load) { l.Speed = -1 }, func(l *Load) { l.Speed = 1 << 30 },
		func(l *Load) { l.MemAvailable = math.MaxUint64 }, func(l *Load) { l.MemTotal, l.MemAvailable = 0, 0 },
		func(l *Load) { l.MemPressure = -1 }, func(l *Load) { l.Offers = -1 },
	} {
		for _, placing := range []bool{false, true} {
			w := newWorld(1, 4, 2)
			w.nodes[1].lie, w.placing = lie, placing
			w.run(time.Second)
			for range 12 {
				w.start(0, forever)
			}
			w.run(10 * time.Second)
			if _, most := w.spread(); w.nodes[1].peak != 0 || most != 4 {
				t.Errorf("lie %d: its node had %d, and another has %d", i, w.nodes[1].peak, most)
			}
		}
	}
}
