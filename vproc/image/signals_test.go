package image

import (
	"testing"

	"golang.org/x/sys/unix"
)

// The copy must stop, so it gets SIGSTOP wherever SIGTSTP might have no effect.
func TestStopSignal(t *testing.T) {
	for name, change := range map[string]func(*Process){
		"":                          func(*Process) {},
		"an image without a signal": func(p *Process) { p.StoppedBy = 0 },
		"a handler":                 func(p *Process) { p.Actions = map[int32][]byte{p.StoppedBy: nil} },
		"blocked":                   func(p *Process) { p.Threads[0].Mask = 1 << (unix.SIGTSTP - 1) },
		"the parent stays":          func(p *Process) { p.Job[1].Parent = 1 },
		"the parent's group":        func(p *Process) { p.Job[1].Group = 10 },
		"a group of the outside":    func(p *Process) { p.Job[1].Group = 9 },
		"its own session":           func(p *Process) { p.Job[1].Session = 11 },
	} {
		p := &Process{StoppedBy: int32(unix.SIGTSTP), Threads: []*Thread{{Tid: 11}}, Job: []*Child{
			{Pid: 10, Parent: 1, Group: 10, Session: 10}, {Pid: 11, Parent: 10, Group: 11, Session: 10}}}
		want := unix.SIGSTOP
		if change(p); name == "" {
			want = unix.SIGTSTP
		}
		if got := p.StopSignal(); got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}
