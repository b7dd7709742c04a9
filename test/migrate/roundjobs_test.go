package migrate_test

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// roundJobs starts jobs that work until /srv/w/go exists, and then write their results to /srv/w/*.out.
const roundJobs = `cd /srv/w; export HOME=/srv/w SHELL=/bin/sh PAUSE=${PAUSE:-0.1}
job() { name=$1; shift; setsid -f "$@" </dev/null >$name.out 2>&1; }
printf 'all: a b\na b:\n\t@until test -e go; do sleep $$PAUSE; done; touch $@.made\n' >Makefile
tmux new -d 'bash --norc'
tmux send 'sh -c "kill -STOP \$\$; echo continued >stopped.out"' Enter 'make -j2; echo $? >make.out; fg' Enter
job xz sh -c 'i=0; until test -e go; do echo $((i=i+1)); sleep $PAUSE; done | xz | xz -d | awk "\$1 != NR { print } END { print \"in order\" }"'
job sort sh -c '{ seq 200000; until test -e go; do sleep $PAUSE; done; } | sort -nr -S 100k | sed -n "1p;\$="'
job pool /usr/bin/python3 -c 'import multiprocessing, os, time
with multiprocessing.Pool(2) as pool:
    open("pool.ready", "w").close()
    while not os.path.exists("go"):
        assert pool.map(abs, range(-9, 0)) == list(range(9, 0, -1)); time.sleep(float(os.environ["PAUSE"]))
print("right")'
job loopback /usr/bin/python3 -c 'import os, socket, time
listener = socket.create_server(("127.0.0.1", 0)); c = socket.create_connection(listener.getsockname())
s = listener.accept()[0]; os.mkfifo("fifo"); fifo = os.open("fifo", os.O_RDWR); os.write(fifo, b"right")
if os.fork() == 0:
    c.close()
    while b := s.recv(1): s.send(b)
    os._exit(0)
while not os.path.exists("go"):
    c.send(b"x"); assert c.recv(1) == b"x"; time.sleep(float(os.environ["PAUSE"]))
socket.create_connection(listener.getsockname()); c.close(); print(os.read(fifo, 9).decode(), os.wait()[1])'`

// roundProcesses lists the lasting processes of roundJobs, and roundNames are their names.
const (
	roundProcesses = `ps -u 65534 -o pid=,sid=,pgid=,comm= | grep -E 'tmux|bash|make|xz|awk|python3|sort' | sort`
	roundNames     = "awk bash make python3 python3 python3 python3 python3 sort tmux: xz xz"
)

// roundOutput prints roundResults when roundJobs have finished.
const (
	roundOutput  = "cd /srv/w; echo $(cat loopback.out make.out pool.out sort.out stopped.out xz.out) *.made"
	roundResults = "right 0 0 right 200000 200000 continued in order a.made b.made"
)

// waitRebooted waits until a node has joined the cluster for the second time.
func waitRebooted(c *harness.Cluster, n int) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("node %d has rebooted", n), func() bool {
		return strings.Contains(c.ConsoleLog(n), fmt.Sprintf("node=%d from=DOWN to=COMINGUP", n))
	})
}

// wholeOutput expands to wholeResults when the programs of testdata/round.sh, which include roundJobs, have finished.
const (
	wholeOutput  = "$(" + roundOutput + "; sh /srv/round.sh results)"
	wholeResults = roundResults + " 0 1 connection counted t right 1 server right text more"
)

// goServer builds testdata/goserver and returns the executable's contents.
func goServer(t *testing.T) string {
	t.Helper()
	binary := t.TempDir() + "/goserver"
	harness.HostScript(t, "testdata/goserver", "CGO_ENABLED=0 go build -ldflags '-s -w' -o "+binary+" main.go")
	program, err := os.ReadFile(binary)
	testkit.Must(t, err)
	return string(program)
}

// roundFiles returns the files that testdata/round.sh needs, by their paths in the root.
func roundFiles(t *testing.T) map[string]string {
	t.Helper()
	script, err := os.ReadFile("testdata/round.sh")
	testkit.Must(t, err)
	dir := t.TempDir() // an emulated machine would compile it for minutes
	harness.HostScript(t, "testdata", testkit.Program(t, "java")+" -m jdk.compiler/com.sun.tools.javac.Main "+
		"-source 17 -target 17 -d "+dir+" Count.java")
	class, err := os.ReadFile(dir + "/Count.class")
	testkit.Must(t, err)
	return map[string]string{"srv/round.sh": string(script), "srv/jobs": roundJobs, "srv/goserver": goServer(t),
		"srv/Count.class": string(class)}
}

// logPauses logs the longest pause of each job in the logs of rolling reboots.
func logPauses(t *testing.T, log string) {
	t.Helper()
	longest := map[string]float64{}
	moves := regexp.MustCompile(`Job (\d+) \(\W*([^\\"]*)[^;]*; it paused for ([\d.]+) ms`)
	for _, move := range moves.FindAllStringSubmatch(log, -1) {
		job := move[2] + " " + move[1]
		pause, err := strconv.ParseFloat(move[3], 64)
		testkit.Must(t, err)
		longest[job] = max(longest[job], pause)
	}
	if len(longest) == 0 {
		t.Errorf("no job has moved: %s", log)
	}
	for _, job := range slices.Sorted(maps.Keys(longest)) {
		t.Logf("the longest pause of job %s: %.0f ms", job, longest[job])
	}
}
