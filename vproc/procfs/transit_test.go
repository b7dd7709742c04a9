package procfs

import (
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/vproc/place"
)

func TestTransitStages(t *testing.T) {
	testkit.NeedRoot(t, "it reads /proc as another user")
	pid := id.PID(os.Getpid())
	for name, c := range map[string]struct {
		stages []place.Stage
		want   Transit_State
	}{
		"frozen":                      {[]place.Stage{place.Frozen}, Transit_FROZEN},
		"aborted":                     {[]place.Stage{place.Frozen, place.Thawed}, Transit_NONE},
		"left":                        {[]place.Stage{place.Frozen, place.Left, place.Thawed}, Transit_LEFT},
		"stayed after a crash":        {[]place.Stage{place.Frozen, place.Left, place.Reported}, Transit_NONE},
		"arriving":                    {[]place.Stage{place.Arriving, place.Reported}, Transit_ARRIVING},
		"arrived":                     {[]place.Stage{place.Arriving, place.Arrived}, Transit_NONE},
		"returns before its end":      {[]place.Stage{place.Frozen, place.Arriving, place.Left, place.Thawed}, Transit_ARRIVING},
		"leaves before arrival's end": {[]place.Stage{place.Arriving, place.Frozen, place.Arrived}, Transit_FROZEN},
	} {
		t.Run(name, func(t *testing.T) {
			ts, err := openTransits("/proc", filepath.Join(t.TempDir(), "transits"))
			testkit.Must(t, err)
			defer func() { testkit.Must(t, ts.Close()) }()
			for _, stage := range c.stages {
				ts.Advance(stage, pid)
			}
			for _, tr := range []*Transit{ts.get(pid), ts.notes.get(pid), ts.notes.list()[pid]} {
				recorded := c.want == Transit_FROZEN || c.want == Transit_LEFT
				if tr.GetState() != c.want || (tr.GetProcess() != nil) != recorded {
					t.Errorf("the record is %v, want the state %v", tr, c.want)
				}
			}
		})
	}
}

// A scan that is slower than a whole arrival must not publish the incomplete copy that it has read.
func TestArrivalWithinScan(t *testing.T) {
	f := newFakeProc(t)
	ts, err := openTransits(f.dir, filepath.Join(t.TempDir(), "transits"))
	testkit.Must(t, err)
	defer func() { testkit.Must(t, ts.Close()) }()
	const guest, other = two, two + 1
	f.process(guest, "incomplete", "")
	f.process(other, "other", "")
	arrive := sync.OnceFunc(func() {
		ts.Advance(place.Arriving, guest)
		ts.Advance(place.Arrived, guest)
	})
	p, err := NewPublisher(f.dir, 1, func(id.PID) bool { arrive(); return true }, nil)
	testkit.Must(t, err)
	defer func() { testkit.Must(t, p.Close()) }()
	p.Transits = ts
	rep, err := p.Poll(t.Context(), &PollRequest{})
	testkit.Must(t, err)
	if !slices.Equal(toldPIDs(rep), []int32{other}) || len(rep.GetTransits()) != 1 ||
		rep.GetTransits()[0].GetState() != Transit_ARRIVING {
		t.Errorf("the reply has the processes %v and the transits %v", toldPIDs(rep), rep.GetTransits())
	}
	f.process(guest, "complete", "")
	if rep, err = p.Poll(t.Context(), &PollRequest{}); err != nil || len(toldPIDs(rep)) != 2 {
		t.Errorf("the next reply has the processes %v: %v", toldPIDs(rep), err)
	}
}

// A process that has left a node has exited only when every node has answered since, and none expects it.
func TestInTransit(t *testing.T) {
	tab := newTable(0)
	tab.setCluster(newCluster(1, 2, 3))
	answer := func(n id.Node, want bool, rep *PollReply) {
		t.Helper()
		tab.apply(n, tab.peers[n], rep, time.Now())
		if got := tab.inTransit(two, nil); got != want {
			t.Errorf("after node %d has answered %v, in transit is %v", n, rep, got)
		}
	}
	arriving := &Transit{Pid: two, State: Transit_ARRIVING}
	answer(2, false, &PollReply{Full: true, Processes: []*Process{message(two, "a")}})
	answer(3, false, &PollReply{Full: true})
	answer(2, true, &PollReply{Gone: []int32{two}, Transits: []*Transit{{Pid: two, State: Transit_LEFT}}})
	if tab.find(two) != nil || tab.beforeDeparture(two) == nil {
		t.Error("the process must be gone, except for those who have resolved its name")
	}
	answer(2, true, &PollReply{})
	answer(3, true, &PollReply{Transits: []*Transit{arriving}})
	answer(3, false, &PollReply{})
	if !tab.inTransit(two, arriving) {
		t.Error("the process is not in transit while it arrives on this node")
	}
}
