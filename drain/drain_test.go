package drain

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// fakeCluster has three voters, and jobs of one process.
type fakeCluster struct {
	status api.ClusterStatus
	hosts  map[id.PID]id.Node
	pinned id.PID
	server id.PID
	away   id.PID   // has a surrogate on its home node
	shm    []string // the files of every node
	events []string

	addresses []netip.Addr // of the server
	tied      id.PID       // can migrate, but cannot be adopted
	tempFile  string       // of every job
}

const jobOf2, jobOf3 = id.PID(2<<15 + 7), id.PID(3<<15 + 7)

func newFakeCluster() *fakeCluster {
	c := &fakeCluster{hosts: map[id.PID]id.Node{jobOf2: 2, jobOf3: 3}}
	for n := id.Node(1); n <= 3; n++ {
		c.status.Nodes = append(c.status.Nodes, api.NodeInfo{Node: n, State: api.Up, Role: api.RoleVoter,
			Incarnation: 1, Machine: &api.MachineReport{}})
	}
	return c
}

func (c *fakeCluster) call(_ context.Context, _ string, params, reply any) error {
	switch p := params.(type) {
	case api.StatusParams:
		s := reply.(*api.ClusterStatus)
		*s = c.status
		s.Nodes = slices.Clone(s.Nodes)
	case api.ListLoads:
		reply.(*api.Loads).Loads = []api.Load{{Node: 1}, {Node: 2}, {Node: 3}}
	case api.SurveyParams:
		s := reply.(*api.Survey)
		for _, name := range c.shm {
			s.Shm, s.Objects = append(s.Shm, name), append(s.Objects, api.ShmObject(name))
		}
		for pid, host := range c.hosts {
			if pid == c.away && pid.Home() == p.Node {
				s.Jobs = append(s.Jobs, api.Job{Kind: api.JobFree, PID: pid, Name: "surrogate",
					Away: map[id.PID]id.Node{pid: host}})
			} else if host == p.Node {
				job := api.Job{Kind: api.JobFree, PID: pid, PIDs: []id.PID{pid}, TempFile: c.tempFile}
				if pid == c.away {
					job.Kind, job.Name = api.JobGuests, "guest"
				}
				if pid == c.server {
					job.Server, job.Addresses = true, c.addresses
				}
				s.Jobs = append(s.Jobs, job)
			}
		}
		slices.SortFunc(s.Jobs, func(a, b api.Job) int { return int(a.PID - b.PID) })
	case api.MigrateFrom:
		if p.PID == c.pinned {
			return errors.New("it is pinned")
		} else if p.PID == c.tied && p.Job {
			return errors.New("it is tied")
		} else if !p.DryRun {
			if c.hosts[p.PID], c.away = p.To, 0; !p.Job && p.To != p.PID.Home() {
				c.away = p.PID
			}
		}
		reply.(*api.Migrated).With = []api.Migration{{From: p.Node, To: p.To}}
	case api.SetStateParams:
		c.status.Nodes[p.Node-1].State = p.State
	case api.ShutdownParams:
		c.status.Nodes[p.Node-1].Incarnation++
		c.events = append(c.events, fmt.Sprint(map[bool]string{false: "reset ", true: "reboot "}[p.Kexec], p.Node))
		for pid, host := range c.hosts {
			if host == p.Node {
				c.events = append(c.events, fmt.Sprint("lost ", pid))
			}
		}
	}
	return nil
}

// roll changes a round and runs it.
func (c *fakeCluster) roll(t *testing.T, before api.Round, p api.RoundParams) api.Round {
	t.Helper()
	round, err := Change(before, p)
	testkit.Must(t, err)
	r := Roller{Call: c.call, Store: func(context.Context, *api.Round) error { return nil },
		HasRoot: func(_ context.Context, n id.Node) bool { return c.status.Nodes[n-1].Machine != nil }}
	testkit.Must(t, r.Run(t.Context(), &round))
	return round
}

func TestRoundStopsAndResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, start := newFakeCluster(), api.RoundParams{Action: api.RoundStart, Nodes: []id.Node{1, 2, 3}}
		c.pinned = jobOf3
		round := c.roll(t, api.Round{}, start)
		testkit.Equal(t, "before the pinned job", c.events, []string{"reboot 1", "reboot 2"})
		if !strings.Contains(round.Stopped, "node 3: work would be lost") ||
			!strings.Contains(round.Log[len(round.Log)-2], "it is pinned") {
			t.Fatalf("the round: %+v", round)
		}
		if _, err := Change(round, start); err == nil {
			t.Error("a second round has started")
		}
		if cancelled, err := Change(round, api.RoundParams{Action: api.RoundCancel}); err != nil ||
			!cancelled.Finished() {
			t.Errorf("after a cancellation: %+v, %v", cancelled, err)
		}

		c.pinned = 0
		round = c.roll(t, round, api.RoundParams{Action: api.RoundResume, Firmware: true})
		testkit.Equal(t, "finished", round.Finished(), true)
		testkit.Equal(t, "the last sentence", round.Log[len(round.Log)-1], "Nodes 1-3 have rebooted.")
		testkit.Equal(t, "the events", c.events, []string{"reboot 1", "reboot 2", "reset 3"})
		testkit.Equal(t, "the hosts", c.hosts, map[id.PID]id.Node{jobOf2: 2, jobOf3: 3})
	})
}

func TestRoundStopsAtUnhealthyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.status.Nodes[0].Machine = nil
		round := c.roll(t, api.Round{}, api.RoundParams{Action: api.RoundStart, Nodes: []id.Node{1, 2}})
		testkit.Equal(t, "the events", c.events, []string{"reboot 1"})
		if !strings.Contains(round.Stopped, "has not mounted the root") {
			t.Errorf("the round: %+v", round)
		}
	})
}

func TestDryRun(t *testing.T) {
	c := newFakeCluster()
	c.hosts[jobOf3], c.pinned = 2, jobOf3
	var moved []id.PID
	d := Drainer{Call: c.call, DryRun: true, Moved: func(m Move) { moved = append(moved, m.Job.PID) }}
	result, err := d.Drain(t.Context(), 2)
	testkit.Must(t, err)
	testkit.Equal(t, "the jobs that could move", moved, []id.PID{jobOf2})
	testkit.Equal(t, "the result", result.Describe(2), []string{`Job 98311 ("") depends on node 2: it is pinned`})
	testkit.Equal(t, "the hosts", c.hosts, map[id.PID]id.Node{jobOf2: 2, jobOf3: 2})
}

func TestGatheredJobGoesBack(t *testing.T) {
	for _, host := range []id.Node{1, 2} {
		c := newFakeCluster()
		c.hosts[jobOf3], c.away = host, jobOf3
		result, err := (&Drainer{Call: c.call, Moved: func(Move) {}}).Drain(t.Context(), 3)
		testkit.Must(t, err)
		testkit.Equal(t, "empty", result.Empty(), true)
		testkit.Equal(t, "its host", c.hosts[jobOf3], host)
	}
}

// TestJobsStayWithTheirServer: any job may connect to a server of its node at 127.0.0.1, now or later.
func TestJobsStayWithTheirServer(t *testing.T) {
	const client, server = jobOf3, jobOf3 + 1
	for _, test := range []struct {
		name           string
		serverAt       id.Node
		pinned         id.PID
		force          bool
		wantServer     id.Node
		wantClient     id.Node
		wantInRemnants string
	}{
		{"both move", 3, 0, false, 1, 1, ""},
		{"the server has left earlier", 2, 0, false, 2, 2, ""},
		{"the server cannot move", 3, server, false, 3, 3, "may be a client of job 98312"},
		{"forced", 3, server, true, 3, 1, "it is pinned"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster()
			c.hosts, c.server, c.pinned = map[id.PID]id.Node{client: 3, server: test.serverAt}, server, test.pinned
			result, err := (&Drainer{Call: c.call, Moved: func(Move) {}, Force: test.force}).Drain(t.Context(), 3)
			testkit.Must(t, err)
			testkit.Equal(t, test.name, c.hosts, map[id.PID]id.Node{client: test.wantClient, server: test.wantServer})
			if text := strings.Join(result.Describe(3), "\n"); !strings.Contains(text, test.wantInRemnants) ||
				result.Empty() != (test.wantInRemnants == "") {
				t.Errorf("%s: the result is %q", test.name, text)
			}
		})
	}
}

// TestJobsReturnWithTheirServer: an undrain separates no job from a server that it may use at 127.0.0.1.
func TestJobsReturnWithTheirServer(t *testing.T) {
	const client, server = jobOf3, jobOf3 + 1
	for pinned, want := range map[id.PID]id.Node{0: 3, server: 1, client: 1} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster()
			c.hosts, c.server, c.pinned = map[id.PID]id.Node{client: 1, server: 1}, server, pinned
			elsewhere, err := (&Drainer{Call: c.call, Moved: func(Move) {}}).Refill(t.Context(), 3)
			testkit.Must(t, err)
			testkit.Equal(t, fmt.Sprint("pinned: ", pinned), c.hosts, map[id.PID]id.Node{client: want, server: want})
			testkit.Equal(t, "the jobs that stay", len(elsewhere), map[id.Node]int{1: 2, 3: 0}[want])
		})
	}
}

// TestRoundNeedsAnsweringVoters: a voter that has just crashed is still UP.
func TestRoundNeedsAnsweringVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.status.Nodes[2].Name, c.status.Nodes[2].Machine = "node3", nil
		round := c.roll(t, api.Round{}, api.RoundParams{Action: api.RoundStart, Nodes: []id.Node{2}})
		if len(c.events) > 0 || !strings.Contains(round.Stopped, "node3 does not answer") {
			t.Errorf("after %q, the round is %+v", c.events, round)
		}
	})
}

// TestObjectsThatWaitAreNoObstacle: they would move after the job.
func TestObjectsThatWaitAreNoObstacle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.pinned, c.shm = jobOf3, []string{"a", "b"}
		result, err := (&Drainer{Call: c.call, Moved: func(Move) {}}).Drain(t.Context(), 3)
		testkit.Must(t, err)
		testkit.Equal(t, "the result", result.Describe(3), []string{`Job 98311 ("") depends on node 3: it is pinned`})
	})
}

// describe drains node 3, and returns what the command prints.
func (c *fakeCluster) describe(t *testing.T, d Drainer) (lines []string) {
	t.Helper()
	d.Call = c.call
	d.Moved = func(m Move) {
		before, _, _ := strings.Cut(m.Describe(d.DryRun), ", with")
		lines = append(lines, before)
	}
	result, err := d.Drain(t.Context(), 3)
	testkit.Must(t, err)
	return append(lines, result.Describe(3)...)
}

func TestForcedDryRun(t *testing.T) {
	c := newFakeCluster()
	c.hosts[jobOf2], c.tied = 3, jobOf3
	testkit.Equal(t, "the output", c.describe(t, Drainer{DryRun: true, Force: true}), []string{
		`Job 65543 ("") could move from node 3 to node 1`, `Job 98311 ("") could move from node 3 to node 1`,
		`Job 98311 ("") would run elsewhere, but lose what it still uses on node 3: it is tied`})
	testkit.Equal(t, "the hosts", c.hosts, map[id.PID]id.Node{jobOf2: 3, jobOf3: 3})
}

// TestGatheredJobDoesNotStay: a drain that fails must not leave more on its node than was there.
func TestGatheredJobDoesNotStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.hosts, c.away, c.tied, c.tempFile = map[id.PID]id.Node{jobOf3: 2}, jobOf3, jobOf3, "/var/tmp/log"
		lines := c.describe(t, Drainer{})
		testkit.Equal(t, "its host", c.hosts[jobOf3], 2)
		if last := lines[len(lines)-1]; !strings.HasPrefix(last, `Job 98311 ("guest") depends on node 3: it is tied`) {
			t.Errorf("the result is %q", last)
		}
	})
}

func TestGatheredJobHasItsName(t *testing.T) {
	c := newFakeCluster()
	c.hosts[jobOf3], c.away = 2, jobOf3
	testkit.Equal(t, "its move", c.describe(t, Drainer{})[0], `Job 98311 ("guest") has moved from node 2 to node 3`)
}

// TestTempFileHidesNoObstacle: the file is only a guess.
func TestTempFileHidesNoObstacle(t *testing.T) {
	const file = `need the node-local file "/var/tmp/log"`
	for tied, want := range map[id.PID]string{0: "it may " + file + "; wait for the job, or remove the file",
		jobOf3: "it is tied; it may also " + file} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster()
			c.tied, c.tempFile = tied, "/var/tmp/log"
			testkit.Equal(t, "the output", c.describe(t, Drainer{}),
				[]string{`Job 98311 ("") depends on node 3: ` + want})
			testkit.Equal(t, "its host", c.hosts[jobOf3], 3)
		})
	}
}

// TestUndrainStopsDrain: the clients stay with their server, whether the undrain has brought that back or missed it.
func TestUndrainStopsDrain(t *testing.T) {
	for _, host := range []id.Node{1, 3} {
		c := newFakeCluster()
		c.hosts, c.server = map[id.PID]id.Node{server3: 3, client3: 3, stranger: 3}, server3
		c.status.Nodes[2].State = api.Shutdown
		d := Drainer{Moved: func(Move) { c.status.Nodes[2].State, c.hosts[server3] = api.Up, host }}
		d.Call = func(ctx context.Context, method string, params, reply any) error {
			if p, is := params.(api.SurveyParams); is && p.Drained && c.status.Nodes[2].State == api.Up {
				return errors.New("it still takes work")
			}
			return c.call(ctx, method, params, reply)
		}
		if _, err := d.Drain(t.Context(), 3); !strings.Contains(fmt.Sprint(err), "set to UP during the drain") {
			t.Errorf("the error is %v", err)
		}
		testkit.Equal(t, "the hosts", c.hosts, map[id.PID]id.Node{server3: host, client3: host, stranger: 3})
	}
}
