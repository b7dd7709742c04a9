package jobs

import (
	"fmt"
	"os"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestDivide(t *testing.T) {
	const tty = 34816
	process := func(pid, parent, session int32, name string, change func(*Process)) Process {
		p := Process{PID: pid, Name: name, Parent: parent, Group: pid, Session: session}
		if change != nil {
			change(&p)
		}
		return p
	}
	onTerminal := func(p *Process) { p.Terminal, p.Terminals = tty, []int32{tty} }
	piped := func(p *Process) { p.Shares = []string{"pipe"} }
	client := func(p *Process) { p.Network = true }
	guest := func(p *Process) { p.Guest = true }
	sshSession := func(p *Process) { p.SSHSession, p.Masters = true, []int32{tty} }
	for _, c := range []struct {
		name string
		all  []Process
		want []string
	}{
		{"relatives and pipes", []Process{process(10, 1, 10, "a", nil), process(11, 10, 11, "b", piped),
			process(20, 1, 20, "c", piped), process(21, 1, 20, "orphan", nil), process(30, 1, 30, "d", nil)},
			[]string{"free [10 11 20 21] map[]", "free [30] map[]"}},
		{"a login with nohup", []Process{process(10, 1, 10, "bash", onTerminal),
			process(11, 10, 10, "make", func(p *Process) { p.Terminal = tty })},
			[]string{"idle login [10] map[]", "free [11] map[]"}},
		{"a login with an editor", []Process{process(10, 1, 10, "bash", onTerminal),
			process(11, 10, 10, "vim", onTerminal)}, []string{"login [10 11] map[]"}},
		{"a console without a login", []Process{process(10, 1, 10, "agetty", onTerminal)}, nil},
		{"tmux", []Process{process(10, 1, 10, "tmux", func(p *Process) { p.Masters = []int32{tty} }),
			process(11, 10, 11, "vim", onTerminal)}, []string{"free [10 11] map[]"}},
		{"other nodes", []Process{process(10, 1, 10, "a", guest), process(20, 1, 20, "b", guest),
			process(21, 20, 20, "c", nil), process(30, 1, 30, "d", func(p *Process) { p.Away = 2 })},
			[]string{"guests [10] map[]", "mixed [20 21] map[]", "free [] map[30:2]"}},
		{"clients without a server", []Process{process(10, 1, 10, "a", client), process(20, 1, 20, "b", client)},
			[]string{"free [10] map[]", "free [20] map[]"}},
		{"a loopback server", []Process{process(10, 1, 10, "a", client), process(20, 1, 20, "b", nil),
			process(30, 1, 30, "c", func(p *Process) { p.Network, p.Listens = true, true }),
			process(40, 1, 40, "d", func(p *Process) { p.Network, p.Guest = true, true }),
			process(2<<15, 1, 50, "of another home", client)},
			[]string{"free [10 30] map[]", "free [20] map[]", "guests [40] map[]", "free [65536] map[]"}},
		{"a login by ssh", []Process{process(10, 5, 10, "sshd", sshSession), process(11, 10, 10, "sshd", sshSession),
			process(12, 11, 12, "bash", onTerminal), process(20, 1, 20, "systemd", func(p *Process) { p.UserManager = true })},
			[]string{"idle login [12] map[]"}},
		{"an sshd of a user", []Process{process(10, 1, 10, "sshd", nil), process(11, 10, 11, "sshd", sshSession),
			process(12, 11, 12, "bash", onTerminal)}, []string{"free [10 11 12] map[]"}},
		{"the caller", []Process{process(10, 1, 10, "sh", nil),
			process(99, 10, 10, "ssi", func(p *Process) { p.Outputs = []string{"out"} }),
			process(12, 10, 10, "tee", func(p *Process) { p.Input = "out" }), process(13, 10, 10, "job", nil)},
			[]string{"free [13] map[]"}},
		{"the caller in tmux", []Process{process(10, 1, 10, "tmux: server", func(p *Process) { p.Masters = []int32{tty} }),
			process(11, 10, 11, "bash", onTerminal), process(99, 11, 11, "ssi", onTerminal)},
			[]string{"free [10 11 99] map[]"}},
	} {
		var got []string
		for _, job := range Divide(c.all, api.SurveyParams{Caller: 99}) {
			got = append(got, fmt.Sprint(job.Kind, " ", job.PIDs, job.Away))
		}
		testkit.Equal(t, c.name, got, c.want)
	}
}

func TestMarkTempFiles(t *testing.T) {
	start := time.Unix(1000, 0)
	all := []Process{{PID: 10, UID: 1, Started: start}, {PID: 11, UID: 2, Started: start},
		{PID: 20, UID: 2, Started: start.Add(time.Minute)}, {PID: 30, UID: 3, Started: start, Dir: "/tmp"},
		{PID: 40, UID: 2, Started: start.Add(time.Minute), Dir: "/tmp"}}
	jobs := []api.Job{{PIDs: []id.PID{10, 11}}, {PIDs: []id.PID{20}}, {PIDs: []id.PID{30}}, {PIDs: []id.PID{40}}}
	MarkTempFiles(jobs, all, []TempFile{{"/tmp/new", 2, start.Add(time.Second)}, {"/tmp/old", 2, start.Add(-time.Second)}})
	testkit.Equal(t, "the files", []string{jobs[0].TempFile, jobs[1].TempFile, jobs[2].TempFile, jobs[3].TempFile},
		[]string{"/tmp/new", "", "", "/tmp/old"})
}

// TestReadTempFiles: a write deep in a tree changes none of the directories above it.
func TestReadTempFiles(t *testing.T) {
	top, read := t.TempDir(), time.Now().Add(time.Hour).Truncate(time.Second)
	for _, dir := range []string{"/a/b", "/systemd-private-x/c"} {
		testkit.Must(t, os.MkdirAll(top+dir, 0o700))
		testkit.Must(t, os.WriteFile(top+dir+"/file", nil, 0o600))
	}
	testkit.Must(t, os.Chtimes(top+"/a/b/file", read, time.Time{}))
	files, err := ReadTempFiles(top, top+"/missing")
	testkit.Must(t, err)
	if len(files) != 3 || files[2].Path != top+"/a/b/file" || !files[2].Used.Equal(read) {
		t.Errorf("the files are %v, want two directories and a file that was read at %v", files, read)
	}
}

// TestTooManyTempFiles: the list stays short, and what it omits counts as used.
func TestTooManyTempFiles(t *testing.T) {
	top := t.TempDir()
	for i := range 20 {
		testkit.WriteFile(t, fmt.Sprintf("%s/a/%02d", top, i), "", 0o600)
		testkit.WriteFile(t, fmt.Sprintf("%s/b/%02d", top, i), "", 0o600)
	}
	testkit.WriteFile(t, top+"/c", "", 0o600)
	testkit.WriteFile(t, top+"/d", "", 0o600)
	began := time.Now()
	files, err := readTempFiles(3, []string{top})
	testkit.Must(t, err)
	var got []string
	for _, f := range files {
		got = append(got, fmt.Sprint(f.Path[len(top):], " ", !f.Used.Before(began)))
	}
	if want := "[/a false /a/00 false /a/01 false /a/02 true /b true /c false /d false]"; fmt.Sprint(got) != want {
		t.Errorf("the files and their recent use are %v, want %v", got, want)
	}
}
