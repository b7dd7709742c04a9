package test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
)

// figures runs a script on node 1, and returns the numbers that it prints after a word, the least first.
func (c *cluster) figures(script, word string) (all []float64) {
	c.t.Helper()
	got := c.login(1, "", "sh", "-c", script)
	for _, m := range regexp.MustCompile(`(?:^|\W)`+word+` *([\d.]+)`).FindAllStringSubmatch(got.stdout, -1) {
		v, _ := strconv.ParseFloat(m[1], 64)
		all = append(all, v)
	}
	if len(all) == 0 || got.stderr != "" {
		c.t.Fatalf("%s: %+v", script, got)
	}
	slices.Sort(all)
	return all
}

func (c *cluster) logFigures(name string, all []float64, scale float64, unit string) {
	c.t.Helper()
	slices.Sort(all)
	c.t.Logf("%s: median %.1f %s, from %.1f to %.1f, of %d", name, all[len(all)/2]*scale, unit, all[0]*scale, all[len(all)-1]*scale, len(all))
}

// TestMigrateTimes measures moves. churn tells the longest gap that it has seen.
func TestMigrateTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c := startMoving(t, 3, "churn.c")
	const hops = `; ask >/dev/null; for i in $(seq %d); do a=$(date +%%s%%N); migrate $((2 + i %% 2)) $P >/dev/null; echo took $(($(date +%%s%%N) - a)); ask; done; end`
	for _, p := range []struct{ mib, moves, runs int }{{1, 30, 1}, {100, 30, 1}, {1024, 10, 3}, {4096, 2, 2}} {
		var gaps []float64
		for range p.runs {
			gaps = append(gaps, c.figures(talk+fmt.Sprintf("run /srv/churn %d calm"+hops, p.mib, p.moves), "ok")...)
		}
		c.logFigures(fmt.Sprintf("gap with %d MiB", p.mib), gaps, 1e-3, "ms")
	}
	c.logFigures("1 GiB all there", c.figures(talk+fmt.Sprintf("run /srv/churn 1024 calm"+hops, 5), "took"), 1e-6, "ms")
	c.logFigures("gap with 100 MiB on the way home", c.figures(talk+`run /srv/churn 100 calm; ask >/dev/null
for i in $(seq 10); do migrate 2 $P >/dev/null; ask >/dev/null; migrate 1 $P >/dev/null; ask; done; end`, "ok"), 1e-3, "ms")
	c.logFigures("10 threads and 200 descriptors stand still", c.figures(talk+`run /usr/bin/python3 -Suc 'import _thread, os, sys, time
for _ in range(9): _thread.start_new_thread(time.sleep, (3600,))
files = [os.pipe() for _ in range(50)], [open("/srv/churn") for _ in range(100)]
for line in sys.stdin: print()'; ask; for i in $(seq 30); do migrate $((2 + i % 2)) $P; done; end`, "still for"), 1, "ms")

	header, err := os.ReadFile("../libcluster/cluster.h")
	testkit.Must(t, err)
	c.login(1, string(header)+forker, "gcc", "-w", "-o", "/srv/forker", "-xc", "-")
	c.logFigures("rfork with 10 MiB", c.figures("/srv/forker", "took"), 1e-3, "ms")

	// Each is done twice by one process: at home, and after its move.
	before := func(name, start, unit string) {
		t.Helper()
		var ratios []float64
		for range 5 {
			out := strings.Fields(c.login(1, "", "sh", "-c", talk+start+"; ask >/dev/null; ask; migrate 2 $P >/dev/null; ask >/dev/null; ask; end").stdout)
			var home, away float64
			if _, err := fmt.Sscan(strings.Join(out, " "), &home, &away); err != nil {
				t.Fatalf("%s: %q", name, out)
			}
			t.Logf("%s: %.1f %s, at home %.1f", name, away, unit, home)
			ratios = append(ratios, away/home)
		}
		c.logFigures(name+", of that at home", ratios, 100, "%")
	}
	const timed = `/usr/bin/python3 -uc 'import os, socket, sys, time
b = bytes(1 << 16); %s
for line in sys.stdin:
    began = time.time(); %s; print(%s / (time.time() - began))'`
	before("computing", "run "+fmt.Sprintf(timed, "pass", "sum(range(30_000_000))", "30"), "million rounds/s")
	before("a pipe", "mkfifo $D/5; cat <$D/5 >/dev/null & exec 5>$D/5; run "+
		fmt.Sprintf(timed, "pass", "[os.write(5, b) for _ in range(4000)]", "262")+"; exec 5>&-", "MB/s")
	c.stock(nil, `onnode 3 setsid -f /usr/bin/python3 -c 'import socket
l, b = socket.create_server(("", 9)), bytearray(1 << 20)
while c := l.accept()[0]:
    while c.recv_into(b): pass' </dev/null >/dev/null 2>&1`, "^$")
	c.says(3, "ss -Hltn 'sport = 9'", "LISTEN")
	before("TCP", "run "+fmt.Sprintf(timed, `c = socket.create_connection(("`+lab.Addr(3)+`", 9))`, "[c.sendall(b) for _ in range(2000)]", "131"), "MB/s")
}

// forker prints how many microseconds each rfork takes.
const forker = `
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
int main(void) {
	struct timespec a, b;
	memset(malloc(10 << 20), 1, 10 << 20);
	for (int i = 0; i < 30; i++) {
		clock_gettime(CLOCK_MONOTONIC, &a);
		if (rfork(2) == 0) _exit(0);
		clock_gettime(CLOCK_MONOTONIC, &b);
		if (wait(0) > 0) printf("took %ld\n", (b.tv_sec - a.tv_sec) * 1000000 + (b.tv_nsec - a.tv_nsec) / 1000);
	}
}
`
