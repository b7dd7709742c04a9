package loadlist

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// newRoot has the programs /usr/bin/cc and "/opt/my sim", the link /bin/gcc and the file /opt/data.
func newRoot(t *testing.T) *os.File {
	dir := t.TempDir()
	for _, d := range []string{"etc", "bin", "usr/bin", "opt"} {
		testkit.Must(t, os.MkdirAll(filepath.Join(dir, d), 0o755))
	}
	for name, mode := range map[string]os.FileMode{"usr/bin/cc": 0o755, "opt/my sim": 0o700, "opt/data": 0o644} {
		testkit.Must(t, os.WriteFile(filepath.Join(dir, name), nil, mode))
	}
	testkit.Must(t, os.Symlink("/usr/bin/cc", dir+"/bin/gcc"))
	root, err := os.Open(dir)
	testkit.Must(t, err)
	t.Cleanup(func() { _ = root.Close() })
	return root
}

func programs(l *List) string { return strings.Join(slices.Sorted(maps.Values(l.Programs)), ",") }

// TestRead: files as people save them count, and a bad line costs one line.
func TestRead(t *testing.T) {
	root := newRoot(t)
	for _, c := range []struct{ text, programs, problem string }{
		{"", "", ""},
		{"# comment\n\n  /usr/bin/cc\t# why\n/opt/my sim", "/opt/my sim,/usr/bin/cc", ""},
		{"\ufeffcc\r\n\"/opt/my sim\" \r\n", "/opt/my sim,/usr/bin/cc", ""},
		{"gcc\rcc\r", "/bin/gcc", ""},
		{"\xff\xfec\x00c\x00\r\x00\n\x00", "/usr/bin/cc", ""},
		{"\xfe\xff\x00c\x00c", "/usr/bin/cc", ""},
		{"cc -O2\ncc", "/usr/bin/cc", `:1: "cc -O2" is not a program in /usr/local/bin`},
		{"cc\r\n/opt/gone", "/usr/bin/cc", `:2: "/opt/gone": no such file`},
		{"bin/cc", "", "neither an absolute path"},
		{"/opt", "", "not a regular file"},
		{"/opt/data", "", "not executable"},
		{"/tmp/a.out", "", "node-local directory"},
		{"c\x00c\ncc", "/usr/bin/cc", "control character"},
		{strings.Repeat("x", 5000) + "\ncc", "/usr/bin/cc", "too long"},
		{strings.Repeat("cc\n", 2000), "/usr/bin/cc", ":1025: more than 1024 programs"},
		{"cc\n" + strings.Repeat("#", MaxSize), "/usr/bin/cc", ":2: the file has more than 64 KiB"},
	} {
		testkit.Must(t, os.WriteFile(root.Name()+realPath, []byte(c.text), 0o644))
		l := read(root)
		if programs(l) != c.programs || len(l.Problems) != min(len(c.problem), 1) ||
			!strings.Contains(strings.Join(l.Problems, ""), c.problem) {
			t.Errorf("%.40q: %q and %q, want %q and %q", c.text, programs(l), l.Problems, c.programs, c.problem)
		}
	}
	testkit.Must(t, os.WriteFile(root.Name()+realPath, []byte(strings.Repeat("x\n", 50)), 0o644))
	if p := read(root).Problems; len(p) != maxProblems+1 || !strings.Contains(p[maxProblems], "40 more") {
		t.Errorf("many bad lines: %q", p)
	}
	testkit.Must(t, os.Remove(root.Name()+realPath))
	if p := read(root).Problems; p != nil {
		t.Errorf("no file: %q", p)
	}
	testkit.Must(t, unix.Mkfifo(root.Name()+realPath, 0o644))
	if p := read(root).Problems; len(p) != 1 {
		t.Errorf("a fifo: %q", p)
	}
}

// TestOwnList: the file that each node has counts, too.
func TestOwnList(t *testing.T) {
	root := newRoot(t)
	testkit.Must(t, os.Mkdir(root.Name()+"/etc/ssi", 0o755))
	testkit.Must(t, os.WriteFile(root.Name()+realPath, []byte("cc\n"), 0o644))
	testkit.Must(t, os.WriteFile(root.Name()+OwnPath, []byte("/opt/my sim\ngone\n"), 0o644))
	l := read(root)
	if programs(l) != "/opt/my sim,/usr/bin/cc" || len(l.Common) != 1 || l.Problems != nil || len(l.own) != 1 {
		t.Errorf("%+v", l)
	}
}

// FuzzParse: a line is a name or one line of complaint, and does not disturb the one before it.
func FuzzParse(f *testing.F) {
	for _, s := range []string{"cc # x\r\n'/a b'", "\xff\xfea", "a/b\n\x00", `""`} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, l := range parse(b) {
			if l.err == nil && l.name == "" || strings.ContainsAny(fmt.Sprint(l.name, l.err), "\n\r\x00") {
				t.Errorf("%+v", l)
			}
		}
		if l := parse(append([]byte("/bin/cc\n"), b...)); l[0] != (line{1, "/bin/cc", nil}) {
			t.Errorf("the first line is %+v", l[0])
		}
	})
}

// TestWatcher: a change is seen while it runs.
func TestWatcher(t *testing.T) {
	root := newRoot(t)
	w := &Watcher{Root: func() (*os.File, error) { return os.Open(root.Name()) }, Log: slog.New(slog.DiscardHandler)}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w.Run(ctx, func(_ *os.File, l *List) {
		if len(l.Programs) > 0 || os.WriteFile(root.Name()+realPath, []byte("cc"), 0o644) != nil {
			cancel()
		}
	})
	if got := programs(w.List()); got != "/usr/bin/cc" {
		t.Errorf("the list has %q", got)
	}
}

// TestWatcherReleasesRoot: a descriptor that stayed open would keep a shutdown from unmounting the root.
func TestWatcherReleasesRoot(t *testing.T) {
	root := newRoot(t)
	w := &Watcher{Root: func() (*os.File, error) { return os.Open(root.Name()) }, Log: slog.New(slog.DiscardHandler)}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var previous *os.File
	w.Run(ctx, func(now *os.File, _ *List) {
		if previous != nil {
			if _, err := previous.Stat(); err == nil {
				t.Error("the root has stayed open since the previous look")
			}
			cancel()
		}
		previous = now
	})
}

// TestRegistered: by the program, the script, or the mark of the shell.
func TestRegistered(t *testing.T) {
	dir := t.TempDir()
	testkit.Must(t, os.WriteFile(dir+"/a-script-with-a-long-name", []byte("#!/bin/sh -e\necho; read x\n"), 0o755))
	l := &List{Programs: map[File]string{}}
	for _, name := range []string{"/bin/bash", dir + "/a-script-with-a-long-name"} {
		var st unix.Stat_t
		testkit.Must(t, unix.Stat(name, &st))
		l.Programs[FileOf(&st)] = name
	}
	for command, want := range map[string]bool{
		"exec bash -c 'echo; read x'":          true,
		"exec dash -c 'echo; read x'":          false,
		"exec env ./a-script-with-a-long-name": true,
		fmt.Sprintf("ulimit -Sx %d; exec env -i /bin/dash -c 'echo; read x'", shellMark): true,
	} {
		cmd := exec.Command("bash", "-c", command)
		cmd.Dir = dir
		in, err := cmd.StdinPipe()
		testkit.Must(t, err)
		out, err := cmd.StdoutPipe()
		testkit.Must(t, err)
		testkit.Must(t, cmd.Start())
		if _, err := out.Read(make([]byte, 1)); err != nil || l.Registered(cmd.Process.Pid) != want {
			t.Errorf("%s: registered is not %v (%v)", command, want, err)
		}
		_, _ = in.Close(), cmd.Wait()
	}
}

// TestNames: the words of a command tell where it belongs.
func TestNames(t *testing.T) {
	fifo := []string{"MAKEFLAGS= -j4 --jobserver-auth=fifo:/tmp/GMfifo7"}
	for command, want := range map[string]string{ // arguments end with a bar
		"cc|-c|a.c|-I../inc|-o|/dev/null": "/srv/../inc",
		"sort|--output=/home/x":           "/home/x",
		"cat|/tmpl/a b":                   "/tmpl/a b",
		"cc1|-o|/tmp/cc1.s":               `error: it names "/tmp/cc1.s"`,
		"cc|-o/tmp/x":                     "error: it names",
		"cc|-isystem/run/x":               "error: it names",
		"ld|@../var/tmp/args":             "error: it names",
		"sh|-c|cc a.c 2>/tmp/log":         "error: it names",
		"diff|/dev/fd/63|b":               "error: it names",
		"/usr/bin/mktemp":                 "error: mktemp",
		"sh|-c|cd x && make":              "error: it uses make's jobserver",
		"cc|-flto=auto":                   "error: it uses make's jobserver",
	} {
		names, err := Names("/srv", strings.Split(command, "|"), fifo)
		if !slices.Contains(names, want) && !strings.HasPrefix(fmt.Sprint("error: ", err), want) {
			t.Errorf("%s: %q, %v; want %s", command, names, err, want)
		}
	}
	if _, err := Names("/srv", []string{"make"}, nil); err != nil {
		t.Errorf("make without a job server: %v", err)
	}
	if _, err := Names("/tmp/build", []string{"cc"}, nil); err == nil {
		t.Error("a command in /tmp may leave")
	}
}
