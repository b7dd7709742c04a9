package cluster

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"ssi/cluster/core"
	"ssi/cluster/member"
	"ssi/internal/errno"
	"ssi/internal/testkit"
)

// copyDir puts a copy of the state of m into the place of what is in dir.
func (m *machine) copyDir(dir string) {
	m.t.Helper()
	testkit.Must(m.t, os.RemoveAll(dir))
	if out, err := exec.Command("cp", "-a", m.dir, dir).CombinedOutput(); err != nil {
		m.t.Fatalf("%v: %s", err, out)
	}
}

// TestCopiedState starts a second machine with the state of a voter that lives: it is
// refused and told why, and the others notice nothing.
func TestCopiedState(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	epoch := all[0].c.Members().Load().Epoch
	copies := []*machine{newMachine(t), newMachine(t)}
	for i, m := range copies {
		all[1].copyDir(m.dir)
		if i == 1 { // it believes that it is at the address of the other one
			m.change = func(cfg *Config) { cfg.Info.Addr = all[1].addr }
		}
		m.start()
	}
	for _, m := range copies {
		if err := m.ended(); !errno.Is(err, errno.Exists) || !strings.Contains(err.Error(), all[1].addr) || !strings.Contains(err.Error(), "a copy") {
			t.Errorf("the copy ends with: %v", err)
		}
	}
	for _, m := range all {
		if now := m.c.Members().Load().Epoch; now != epoch || !m.c.Serving().Load().OK {
			t.Errorf("the copies had an effect on %s: transition %d, was %d", m.addr, now, epoch)
		}
		if m.mu.Lock(); len(m.serving) != 2 { // starting, then serving
			t.Errorf("%s was fenced: %+v", m.addr, m.serving)
		}
		m.mu.Unlock()
	}
}

// TestRevertedState puts the disk of a voter back to an earlier state: the node gets
// a new vote, and nothing that was acknowledged is lost.
func TestRevertedState(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	before := newMachine(t)
	all[2].copyDir(before.dir)
	for i := range 20 {
		if _, err := all[i%3].c.Registry().Put(all[0].ctx(), true, "/k"+string(rune('a'+i)), []byte("v"), 0); err != nil {
			t.Fatal(err)
		}
	}
	old := all[2].c.Status().Load().RaftID
	all[2].crash()
	before.copyDir(all[2].dir)
	all[2].start()
	await(t, "a new vote", all[2].c.Status(), func(s core.Status) bool { return s.Voter && s.RaftID != old && s.Serving })
	for i := range 20 {
		if _, err := all[2].c.Registry().Stale().Get("/k" + string(rune('a'+i))); err != nil {
			t.Error(err)
		}
	}
}

// TestUnreachableNode restarts a daemon where the others do not look for it. They hear
// it; but it hears nobody, so it leaves the membership, and is told why. Once it can
// be reached it comes back.
func TestUnreachableNode(t *testing.T) {
	t.Parallel()
	all := clusterOf(t, 3)
	m := all[2]
	m.halt()
	addr := m.addr
	m.addr = newMachine(t).addr
	m.change = func(cfg *Config) { cfg.Info.Addr = addr }
	m.start()
	view := all[0].sees(3, member.Down)
	if cause := view.Get(3).Cause; !strings.Contains(cause, "receives nothing") || !strings.Contains(cause, addr) {
		t.Errorf("the others say: %s", cause)
	}
	await(t, "the reason", m.c.Status(), func(s core.Status) bool { return strings.Contains(s.Problem, "cannot answer it at "+addr) })
	m.halt()
	m.addr = addr
	m.start()
	if err := m.ended(); err == nil { // its life is over
		t.Error("the node goes on in the life that was declared dead")
	}
	m.start()
	all[0].sees(3, member.Up)
	m.serves()
}
