package cfstest_test

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// ownNetworkEnv is set in the process that has a network namespace of its own.
const ownNetworkEnv = "SSI_TEST_CFS_OWN_NETWORK"

// inOwnNetwork repeats the test in a new network namespace, and returns true only there.
func inOwnNetwork(t *testing.T) bool {
	cfstest.NeedNamespace(t)
	if os.Getenv(ownNetworkEnv) == "" {
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", os.Args[1:]...)
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), ownNetworkEnv+"="+t.Name()), os.Stdout, os.Stderr
		cmd.Args = append(cmd.Args, "-test.run=^"+t.Name()+"$")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET}
		testkit.Must(t, cmd.Run())
		return false
	}
	lo, err := netlink.LinkByName("lo")
	testkit.Must(t, err)
	testkit.Must(t, netlink.LinkSetUp(lo))
	for _, ip := range []string{mooseServer, mooseRelay} {
		addr, err := netlink.ParseAddr(ip + "/32")
		testkit.Must(t, err)
		testkit.Must(t, netlink.AddrAdd(lo, addr))
	}
	return true
}

// comparison measures work on several sites. The first is a local file system.
type comparison struct {
	workplace
	cluster *cfstest.Cluster
	sites   []site
	rows    *workTable
}

// workTable has the seconds that each site took in each round, and the fewest waits of CFS.
type workTable struct {
	names, sites []string
	times        map[string][][]float64
	waits        map[string]uint64
	summary      func([]float64) float64 // of the rounds
}

func newWorkTable(summary func([]float64) float64) *workTable {
	return &workTable{times: map[string][][]float64{}, waits: map[string]uint64{}, summary: summary}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

func cfsSite(c *cfstest.Cluster, nodes int) site {
	s := site{name: "CFS"}
	for node := 1; node <= nodes; node++ {
		s.dirs = append(s.dirs, c.Dir(node))
	}
	return s
}

func newComparison(t *testing.T, w workplace, rows *workTable, nodes int, delay time.Duration) comparison {
	c := cfstest.Start(t, cfstest.Options{Nodes: nodes, FS: "ext4", Size: 4 << 30, Twin: true, TLS: true,
		Direct: delay == 0, Delay: delay, Patience: time.Hour})
	testkit.Must(t, os.Mkdir(c.Twin+"/local", 0o755))
	return comparison{w, c, []site{sameDir("ext4", c.Twin+"/local", nodes), overBindfs(t, c.Twin+"/bindfs", nodes),
		cfsSite(c, nodes), overMooseFS(t, c.Twin+"/moose", nodes, delay)}, rows}
}

// measure runs a workload on each site, in the directory dir of the first nodes at once. The last node is elsewhere.
func (c comparison) measure(t *testing.T, l workload, dir string, nodes int) {
	if c.rows.times[l.name] == nil {
		c.rows.names, c.rows.waits[l.name] = append(c.rows.names, l.name), 1<<63
		c.rows.times[l.name] = make([][]float64, len(c.sites))
	}
	for i, s := range c.sites {
		if i == len(c.rows.sites) {
			c.rows.sites = append(c.rows.sites, s.name)
		}
		testkit.Must(t, os.MkdirAll(s.dirs[0]+dir, 0o755))
		if l.elsewhere {
			<-time.After(s.stale)
		}
		if c.prepare(t, l, s.dirs[0]+dir, s.dirs[len(s.dirs)-1]+dir); l.elsewhere {
			<-time.After(s.stale)
		}
		var all errgroup.Group
		var took float64
		waits := waitsOf(c.cluster, 1, func() {
			took = seconds(func() {
				for _, root := range s.dirs[:nodes] {
					all.Go(func() error { return c.run(t, root+dir, l.script) })
				}
				if err := all.Wait(); err != nil {
					t.Fatalf("%s: %v", s.name, err)
				}
			})
		})
		if c.rows.times[l.name][i] = append(c.rows.times[l.name][i], took); s.name == "CFS" {
			c.rows.waits[l.name] = min(c.rows.waits[l.name], waits)
		}
	}
}

func (rows *workTable) String() string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\t%s, ms\t%s\twaits of CFS\n", rows.sites[0], strings.Join(rows.sites[1:], "\t"))
	for _, name := range rows.names {
		times := rows.times[name]
		local := rows.summary(times[0])
		fmt.Fprintf(w, "%s\t%s", name, cellOf(local*1e3))
		for _, other := range times[1:] {
			fmt.Fprintf(w, "\t%s×", cellOf(rows.summary(other)/local))
		}
		fmt.Fprintf(w, "\t%d\n", rows.waits[name])
	}
	w.Flush()
	return text.String()
}

// startingPrograms has another node install Python and git, which then start with empty caches.
func startingPrograms(clients int) workload {
	return workload{name: fmt.Sprint(clients, " clients start Python and git"), elsewhere: true,
		before: `mkdir bin; cp /usr/bin/python3 /usr/bin/git bin
python3 -ISc 'import json, asyncio, os, sys
for m in list(sys.modules.values()): print(getattr(m, "__file__", ""), getattr(m, "__cached__", ""), sep="\n")
print(os.path.dirname(os.__file__) + "/lib-dynload")' | sed -n 's|^/usr/||p' | tar c --hard-dereference -C /usr -T - | tar x`,
		script: `PYTHONHOME=$PWD bin/python3 -BSc 'import json, asyncio' && bin/git --version`}
}

func benchSetting(name string, usual int) int {
	n, _ := strconv.Atoi(os.Getenv("SSI_BENCH_" + name)) // 0 if it is not set
	return cmp.Or(n, usual)
}

// TestWorkTimes prints the times of everyday work for make bench AREA=cfs, without and with a network delay.
// SSI_BENCH_FILES, SSI_BENCH_CLIENTS and SSI_BENCH_ROUNDS change its size.
func TestWorkTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; make bench AREA=cfs runs it")
	}
	if !inOwnNetwork(t) {
		return
	}
	files, clients, rounds := benchSetting("FILES", 2000), benchSetting("CLIENTS", 30), benchSetting("ROUNDS", 3)
	w := newWorkplace(t, files)
	for _, delay := range []time.Duration{0, time.Millisecond} {
		rows := newWorkTable(slices.Min[[]float64])
		if !t.Run(fmt.Sprint("work, delay ", delay), func(t *testing.T) {
			c := newComparison(t, w, rows, 3, delay)
			for round := range rounds {
				dir := fmt.Sprint("/", round)
				for _, l := range workloads() {
					c.measure(t, l, dir, 1)
				}
				c.measure(t, workload{name: "temporary files, three nodes", script: temporaryFiles}, dir, 3)
			}
		}) || !t.Run(fmt.Sprint("start, delay ", delay), func(t *testing.T) {
			c := newComparison(t, w, rows, clients+1, delay)
			for round := range rounds {
				c.measure(t, startingPrograms(clients), fmt.Sprint("/", round), clients)
			}
		}) {
			return
		}
		if len(rows.names) == 0 { // -run or -skip has excluded this delay
			continue
		}
		fmt.Printf("\n%d files; a delay of %v in each direction. Times that of ext4; the best of %d rounds.\n\n%v\n",
			files, delay, rounds, rows)
	}
}

// TestFloorTimes prints the times of everyday work on CFS and on floorFS. The local file system is that of a node in a
// lab: an overlay on a tmpfs.
func TestFloorTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; make bench AREA=cfs runs it")
	}
	cfstest.NeedNamespace(t)
	const nodes = 2
	files, rounds := benchSetting("FILES", 2000), benchSetting("ROUNDS", 9)
	cluster := cfstest.Start(t, cfstest.Options{Nodes: nodes, Size: 4 << 30, TLS: true, Direct: true, Patience: time.Hour})
	sites := []site{overOverlay(t, nodes), overFloor(t, nodes), cfsSite(cluster, nodes)}
	c := comparison{newWorkplace(t, files), cluster, sites, newWorkTable(median)}
	for round := range rounds {
		for _, l := range workloads() {
			c.measure(t, l, fmt.Sprint("/", round), 1)
		}
	}
	fmt.Printf("\n%d files. Times that of a local overlay; medians of %d rounds.\n\n%v\n", files, rounds, c.rows)
}

func overOverlay(t *testing.T, nodes int) site {
	dir := t.TempDir()
	testkit.Must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, ""))
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	for _, name := range []string{"/lower", "/upper", "/work", "/top"} {
		testkit.Must(t, os.Mkdir(dir+name, 0o755))
	}
	testkit.Must(t, unix.Mount("overlay", dir+"/top", "overlay", 0,
		fmt.Sprintf("lowerdir=%s/lower,upperdir=%[1]s/upper,workdir=%[1]s/work", dir)))
	return sameDir("overlay", dir+"/top", nodes)
}
