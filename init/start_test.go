package pid1

import (
	"log/slog"
	"os"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/testkit"
)

// TestLateRoles: what only people wait for starts when the node serves, or a while
// after it; a role that ended keeps its back-off.
func TestLateRoles(t *testing.T) {
	d := newInitd(Options{Exe: "/proc/self/exe", Services: []Service{{Name: "initctl", Args: []string{"initctl"}}}, Log: slog.New(slog.DiscardHandler)})
	before := time.Now()
	d.starting = &starting{next: d.roles}
	d.goOn()
	late := d.roles[len(d.roles)-1]
	if late.name != "initctl" || late.due.Before(before.Add(lateStart)) || late.due.After(time.Now().Add(lateStart)) {
		t.Fatalf("%s is due at %v", late.name, late.due)
	}
	if !d.node.due.IsZero() {
		t.Errorf("the node is due at %v", d.node.due)
	}
	again := time.Now().Add(time.Hour)
	d.spawn.started, d.spawn.due = before, again
	d.requested(request{op: keeper.OpReady})
	if late.due.After(time.Now()) {
		t.Errorf("the node serves, and %s is due at %v", late.name, late.due)
	}
	if d.spawn.due != again {
		t.Errorf("a role that ended is due at %v", d.spawn.due)
	}
}

// Who starts ssi with nice(1) does not mean the roles.
func TestStartedWithNice(t *testing.T) {
	nice := testkit.Program(t, "nice")
	exe, err := os.Executable()
	testkit.Must(t, err)
	own, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	testkit.Must(t, err)
	x := startWith(t, false, func(x *box) { x.cmd.Path, x.cmd.Args = nice, []string{"nice", "-n", "15", exe, "init"} })
	node, _ := strconv.Atoi(x.lines("starts")[0])
	for pid, want := range map[int]int{x.cmd.Process.Pid: min(20-own+15, 19), node: 0} {
		// PID 1 has that of a role while it starts one.
		testkit.Eventually(t, "the nice value "+strconv.Itoa(want), func() bool {
			got, err := unix.Getpriority(unix.PRIO_PROCESS, pid)
			return err == nil && 20-got == want // the system call returns 20-nice
		})
	}
}
