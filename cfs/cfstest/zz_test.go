package cfstest_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

func cpuOf(pid int) (ns int) {
	l, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	for _, p := range l {
		b, _ := os.ReadFile(p)
		if f := strings.Fields(string(b)); len(f) > 0 {
			n, _ := strconv.Atoi(f[0])
			ns += n
		}
	}
	return
}

func TestZZ(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: benchNodes, FS: "ext4", Size: 4 << 30, TLS: true, Direct: true, Beside: true, Patience: time.Hour})
	s := subject{T: t, forget: func(t *testing.T, _ string) {
		testkit.Must(t, c.Try(cfstest.Sync(1), cfstest.Leave(2), cfstest.Run(2)))
		testkit.Must(t, errorOf(os.Stat(c.Dir(2))))
	}}
	os.Mkdir(c.Dir(1)+"/here", 0o755)
	for node := range benchNodes {
		s.dirs[node] = c.Dir(node+1) + "/here"
	}
	s.prepare()
	fmt.Println("PIDS", c.PID(0), c.PID(1), c.PID(2))
	n, _ := strconv.Atoi(os.Getenv("N"))
	for _, m := range measurements() {
		if !regexp.MustCompile(os.Getenv("ROW")).MatchString(m.name) {
			continue
		}
		for range max(n, 3) {
			r, a, b, me := c.Status(1).Requests, cpuOf(c.PID(0)), cpuOf(c.PID(1)), cpuOf(os.Getpid())
			v := m.measure(s)
			fmt.Printf("%-28s %9.1f %-8s req1 %7d req2 %7d server %4dms client %4dms prog %4dms\n", m.name, v, m.unit, c.Status(1).Requests-r, c.Status(2).Requests, (cpuOf(c.PID(0))-a)/1e6, (cpuOf(c.PID(1))-b)/1e6, (cpuOf(os.Getpid())-me)/1e6)
		}
	}
}
