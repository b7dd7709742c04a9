package image

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/testkit"
	"ssi/vproc/inject"
)

func TestRestrict(t *testing.T) {
	const resources = 16
	user := &Rights{UID: 5, GID: 6, Groups: []uint32{7, 8}, Bounding: 3, NoNewPrivs: true,
		Nice: 4, Limits: slices.Repeat([]proc.Rlimit{{Max: 18}}, resources), LoginUser: new(uint32(5))}
	schedule := func(attr unix.SchedAttr) func(*Process) {
		return func(p *Process) { p.Threads[1].Scheduling = inject.Bytes(attr) }
	}
	process := func() *Process {
		p := &Process{Limits: slices.Repeat([]uint64{18}, 2*resources), LoginUser: new(uint32(0)),
			Credentials: &Credentials{Users: []uint64{5, 5, 5, 5}, Groups: []uint64{6, 6, 6, 6, 7}, Bounding: 1}}
		for range 2 {
			p.Threads = append(p.Threads, &Thread{Settings: map[int32]uint64{unix.PR_SET_NO_NEW_PRIVS: 1},
				Scheduling: inject.Bytes(unix.SchedAttr{Nice: 2, Priority: 18})})
		}
		return p
	}
	p := process()
	testkit.Must(t, user.Restrict(p))
	testkit.Equal(t, "the groups", p.Credentials.Groups, []uint64{6, 6, 6, 6, 7, 8})
	testkit.Equal(t, "the login UID", p.GetLoginUser(), 5)

	for _, refusal := range []struct {
		why    string
		change func(*Process)
	}{
		{"user 0", func(p *Process) { p.Credentials.Users[2] = 0 }},
		{"group 0", func(p *Process) { p.Credentials.Groups[2] = 0 }},
		{"group 9", func(p *Process) { p.Credentials.Groups[4] = 9 }},
		{"has capabilities", func(p *Process) { p.Credentials.Permitted = 1 }},
		{"has capabilities", func(p *Process) { p.Credentials.Inheritable = 1 }},
		{"different credentials", func(p *Process) { p.Threads[1].Credentials = &Credentials{} }},
		{"bounding set", func(p *Process) { p.Credentials.Bounding = 4 }},
		{"no_new_privs", func(p *Process) { clear(p.Threads[1].Settings) }},
		{"hard limit DATA", func(p *Process) { p.Limits[5]++ }},
		{"cannot be compared", func(p *Process) { p.Limits = nil }},
		{"OOM score", func(p *Process) { p.Tunables = map[string][]byte{"oom_score_adj": []byte("-1\n")} }},
		{"nice value 1", schedule(unix.SchedAttr{Nice: 1})},
		{"real-time", schedule(unix.SchedAttr{Nice: 2, Priority: 19})},
		{"real-time", schedule(unix.SchedAttr{Nice: 2, Policy: unix.SCHED_DEADLINE})},
	} {
		p := process()
		refusal.change(p)
		if err := user.Restrict(p); err == nil || !strings.Contains(err.Error(), refusal.why) {
			t.Errorf("got %v, want an error with %q", err, refusal.why)
		}
	}
}
