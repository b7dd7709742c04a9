package dlm

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
)

const simWatchdog = 5 * time.Second

// machine is a life of a node with its kernel.
type machine struct {
	life
	born, died id.Epoch      // died is 0 while it is a member
	off        time.Duration // when its watchdog resets it, once it has died
	at         phase
	running    bool
	round      uint64 // with which its kernel was started last
	members    []peer
	mounts     int          // how often it was let out
	saw        map[life]int // the mounts of members then
	version    int          // of the record, as far as it knows
	epoch      id.Epoch
	deaths     deaths
	turn       turn
}

// site is machines that share a lockspace, and hear late of the record and of the membership.
type site struct {
	*rand.Rand
	now      time.Duration
	epoch    id.Epoch
	versions []space
	nodes    [4]*machine
	lives    map[life]*machine
}

func (s *site) boot(i int) {
	s.epoch++
	if old := s.nodes[i]; old != nil {
		old.died, old.off = s.epoch, s.now+2*simWatchdog
	}
	m := &machine{life: life{id.Node(i + 1), id.Incarnation(s.epoch)}, born: s.epoch, epoch: s.epoch,
		version: len(s.versions) - 1}
	s.nodes[i], s.lives[m.life] = m, m
}

// pass does a step; crash says whether the daemon dies at a point of it.
func (s *site) pass(m *machine, crash func() bool) error {
	record := s.versions[m.version]
	dead := func(l life) bool { o := s.lives[l]; return o.born > m.epoch || o.died != 0 && o.died <= m.epoch }
	if record.Epoch <= m.epoch {
		m.deaths = m.deaths.update(record.Members, dead, s.now)
	}
	self := peer{life: m.life, Watchdog: simWatchdog}
	do := record.next("fs", m.at, outlook{self, map[string]turn{"fs": m.turn}, m.epoch, dead, m.deaths.fenced(s.now)})
	if do.lost || do.refuse != nil || do.start && m.running {
		return fmt.Errorf("%v: %+v", m.life, do)
	}
	if do.stop {
		m.running, m.turn = false, turn{round: record.Round}
	}
	if do.start {
		m.turn.started = true
		if err := s.start(m, record); err != nil {
			return err
		}
	}
	switch {
	case crash():
		m.deaths, m.turn = nil, turn{}
		return nil
	case do.admit:
		m.at = joined
	case do.release:
		m.at, m.members, m.saw = absent, nil, nil
		m.mounts++
	}
	if do.write != nil && !crash() {
		if len(do.write.Members) == 0 {
			do.write = &space{Name: "fs"}
		}
		if m.version == len(s.versions)-1 {
			s.versions = append(s.versions, *do.write)
		}
		m.version = len(s.versions) - 1
	}
	return nil
}

// start checks what the kernel relies on.
func (s *site) start(m *machine, record space) error {
	saw := map[life]int{}
	for _, o := range s.lives {
		on, member := o.died == 0 || s.now < o.off, record.index(o.life) >= 0
		if on && o.at == joined && !member {
			return fmt.Errorf("%v starts without %v, which may write", m.life, o.life)
		}
		if on && o.running && o.round != record.Round {
			return fmt.Errorf("%v starts round %d while %v runs round %d", m.life, record.Round, o.life, o.round)
		}
		for l, mounts := range m.saw {
			if member && l.Node == o.Node && (l != o.life || mounts != o.mounts && s.last().index(l) >= 0) {
				return fmt.Errorf("%v has not seen %v go, which is back", m.life, l)
			}
		}
		if member {
			saw[o.life] = o.mounts
		}
	}
	m.running, m.round, m.members, m.saw = true, record.Round, record.Members, saw
	return nil
}

func (s *site) last() space { return s.versions[len(s.versions)-1] }

func simulateSpace(seed uint64) error {
	s := &site{Rand: rand.New(rand.NewPCG(seed, 0)), versions: []space{{Name: "fs"}}, lives: map[life]*machine{}}
	for i := range s.nodes {
		s.boot(i)
	}
	const wild, calm = 1500, 400
	for n := range wild + calm {
		s.now += 200 * time.Millisecond
		i, chance := s.IntN(len(s.nodes)), s.IntN(200)
		m := s.nodes[i]
		switch {
		case n >= wild:
			m.version, m.epoch = len(s.versions)-1, s.epoch
		case chance == 0:
			s.boot(i)
			continue
		case chance < 40 && m.at == absent:
			m.at = joining
		case chance < 8 && m.at == joined:
			m.at = leaving
		case chance < 60:
			m.epoch = min(m.epoch+1, s.epoch)
		default:
			m.version += s.IntN(len(s.versions) - m.version)
		}
		if err := s.pass(m, func() bool { return n < wild && s.IntN(30) == 0 }); err != nil {
			return err
		}
	}
	in := 0
	for _, m := range s.nodes {
		if m.at == absent {
			continue
		}
		in++
		same := slices.EqualFunc(m.members, s.last().Members, func(a, b peer) bool { return a.life == b.life })
		if m.at != joined || !m.running || !same {
			return fmt.Errorf("it ends with %+v in %+v", m, s.last())
		}
	}
	if in != len(s.last().Members) {
		return fmt.Errorf("%d machines are in %+v", in, s.last())
	}
	return nil
}

// seeds runs a simulation; -run 'TestName/^7$' replays one schedule.
func seeds(t *testing.T, count uint64, simulate func(seed uint64) error) {
	for seed := range count {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if err := simulate(seed); err != nil {
				t.Fatal(err)
			}
		}) {
			return
		}
	}
}

func TestSpaceSimulation(t *testing.T) { seeds(t, 200, simulateSpace) }

func TestRefusals(t *testing.T) {
	o := outlook{self: peer{life: life{2, 1}, Addr: netip.MustParseAddr("10.0.0.2")},
		dead: func(life) bool { return false }, fenced: deaths{}.fenced(0)}
	other := peer{life: life{1, 1}, Addr: netip.MustParseAddr("fd00::1"), Tunnel: true}
	all := map[uint32]space{spaceID("plumless"): {Name: "plumless", Members: []peer{other}}}
	for name, want := range map[string]string{"plumless": "another network", "buckeroo": "same checksum"} {
		if j := plan(all, map[string]phase{name: joining}, o)[0]; !strings.Contains(fmt.Sprint(j.refuse), want) {
			t.Errorf("%s: %+v, want %q", name, j, want)
		}
	}
	if j := plan(all, map[string]phase{"plumless": joined}, o)[0]; !j.lost {
		t.Errorf("a node that is in no record goes on: %+v", j)
	}
}
