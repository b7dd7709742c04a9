package reserve_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"ssi/cfs/reserve"
	"ssi/cfs/reserve/reservetest"
)

// path is one path of a machine, which may have failed.
type path struct {
	simulated
	down bool
}

func (p *path) Do(c reserve.Command) error {
	if p.down {
		return errors.New("the path is down")
	}
	return p.simulated.Do(c)
}

func multipath(paths []*path) *reserve.Multipath {
	m := &reserve.Multipath{}
	for _, p := range paths {
		m.Paths = append(m.Paths, p)
	}
	return m
}

// multipathMachine writes if any of its paths does.
type multipathMachine struct {
	*reserve.Multipath
	paths []*path
}

func (m multipathMachine) writes() bool { return slices.ContainsFunc(m.paths, (*path).writes) }

// threeMachines gives each machine three paths.
func threeMachines() (machines [3][]*path) {
	u := &reservetest.Unit{}
	for i := range 9 {
		machines[i/3] = append(machines[i/3], &path{simulated: simulated{u, i + 1}})
	}
	return machines
}

func TestTenuresOnMultipath(t *testing.T) {
	var machines []machine
	for _, paths := range threeMachines() {
		machines = append(machines, multipathMachine{multipath(paths), paths})
	}
	tenures(t, machines)
}

// Whichever paths are down, one is enough to take the disk or to leave it, and no path of another machine can write.
func TestFailingPaths(t *testing.T) {
	for seed := range uint64(300) {
		random, machines := rand.New(rand.NewPCG(seed, 1)), threeMachines()
		failSome := func(paths []*path) {
			works := random.IntN(len(paths))
			for i, p := range paths {
				p.down = i != works && random.IntN(2) == 0
			}
		}
		const last = 8
		var server []*path
		for tenure := uint32(1); tenure <= last; tenure++ {
			server = machines[random.IntN(len(machines))]
			failSome(server)
			var err error
			if tenure == 1 {
				err = errors.Join(keys.Claim(multipath(server)), keys.Claim(multipath(server)))
			} else {
				err = keys.Take(multipath(server), tenure-1, tenure)
			}
			if err != nil {
				t.Fatalf("seed %d, tenure %d: %v", seed, tenure, err)
			}
			for _, p := range slices.Concat(machines[:]...) {
				want, confirmed := slices.Contains(server, p) && !p.down, keys.Confirm(p.simulated, tenure) == nil
				if p.writes() != want || confirmed != want {
					t.Fatalf("seed %d, tenure %d: path %d writes: %v, is confirmed: %v", seed, tenure, p.number, p.writes(), confirmed)
				}
			}
		}
		working := server[slices.IndexFunc(server, func(p *path) bool { return !p.down })]
		failSome(server)
		working.down = false
		if err := keys.Leave(multipath(server), last); err != nil || working.unit.Registered() != 0 {
			t.Fatalf("seed %d: leave: %v, and %d paths are registered", seed, err, working.unit.Registered())
		}
	}
}

func TestAllPathsDown(t *testing.T) {
	machines := threeMachines()
	for _, p := range machines[1] {
		p.down = true
	}
	if keys.Claim(multipath(machines[0])) != nil || keys.Take(multipath(machines[1]), 1, 2) == nil ||
		keys.Take(multipath(nil), 1, 2) == nil || !machines[0][0].writes() {
		t.Error("a machine without a path has taken the disk")
	}
}

func TestUnregistered(t *testing.T) {
	machines := threeMachines()
	machines[0][1].down = true
	if err := keys.Claim(multipath(machines[0])); err != nil {
		t.Fatal(err)
	}
	late := machines[0][1]
	if late.down = false; reserve.Unregistered(machines[0][0]) || !reserve.Unregistered(late) || late.writes() ||
		late.unit.Registered() != 2 {
		t.Error("the wrong paths are reported, or the question has changed the registrations")
	}
}

// forgotten is a path whose registration the target ignores until it has been removed so many times.
type forgotten struct {
	simulated
	removals int
}

func (p *forgotten) Do(c reserve.Command) error {
	if c.Op == reserve.Register && c.Key == 0 {
		p.removals--
	}
	if p.removals > 0 && p.unit.Holder() != 0 && c.Op != reserve.Register && c.Op != reserve.Replace {
		return reserve.ErrConflict
	}
	return p.simulated.Do(c)
}

func TestPathThatCannotWrite(t *testing.T) {
	u := &reservetest.Unit{}
	second := &forgotten{simulated{u, 2}, 9}
	disk := func() reserve.Disk { return &reserve.Multipath{Paths: []reserve.Disk{simulated{u, 1}, second}} }
	if err := keys.Claim(disk()); !errors.Is(err, reserve.ErrUselessPath) || u.Registered() != 0 {
		t.Errorf("claim: %v, and %d paths are registered", err, u.Registered())
	}
	if err := keys.Take(disk(), 1, 2); !errors.Is(err, reserve.ErrUselessPath) || u.Holder() != 1 {
		t.Errorf("take: %v, and the holder is %d", err, u.Holder())
	}
	second.removals = 1
	if err := keys.Take(disk(), 1, 3); err != nil || second.removals != 0 || u.Holder() != 1 || !second.writes() {
		t.Errorf("take with a path that can be repaired: %v, and the holder is %d", err, u.Holder())
	}
}
