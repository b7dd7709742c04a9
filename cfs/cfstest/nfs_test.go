package cfstest_test

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/cfs/nfsd"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// TestBesideNFS prints the table of make bench AREA=cfs-nfs: few hosts have the module nfsd, so a machine measures.
func TestBesideNFS(t *testing.T) {
	if os.Getenv(allInside().Env) != "" {
		if line, _ := os.ReadFile("/proc/cmdline"); !strings.Contains(string(line), t.Name()) {
			t.Skip("skipped: a measurement, which this machine was not started for")
		}
		measureBesideNFS(t)
		return
	}
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; make bench AREA=cfs-nfs runs it")
	}
	m, kernel := startInside(t, t.Name(), 2048, "git tar")
	fmt.Println("Linux", kernel.Version)
	for { // each row has the patience of a machine
		line := strings.TrimSpace(m.Say(`(.*)\n`)[1])
		fmt.Println("|", line)
		if _, status, ended := strings.Cut(line, "INIT: the tests ended with "); ended {
			if status != "status 0, <nil>" {
				t.Error(line)
			}
			m.Off()
			return
		}
	}
}

// measureBesideNFS has a sixteenth of all counts and sizes, three rounds of the short rows and one of the long.
// Neither peer encrypts: that would measure the emulator.
func measureBesideNFS(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: benchNodes, FS: "ext4", Twin: true, Direct: true,
		Patience: time.Hour})
	ext4, cfs := subjectsOf(t, c)
	subjects := []subject{cfs, overNFS(t, c.Twin), ext4}
	for i := range subjects {
		s := &subjects[i]
		s.T, s.shrink = t, 4
		s.prepare()
		t.Log("prepared", s.dirs[0])
	}
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\t\tCFS\tNFS\text4")
	for _, m := range measurements() {
		m.name = strings.Replace(m.name, "1 GiB", "64 MiB", 1)
		t.Run(m.name, func(t *testing.T) {
			if m.name == "compile C" {
				t.Skip("skipped: the machine has no compiler")
			}
			var figures [3][]float64
			for round := 0; round == 0 || m.rounds > 3 && round < 3; round++ {
				for i, s := range subjects {
					s.T = t
					figures[i] = append(figures[i], m.measure(s))
					t.Log(s.dirs[0], cellOf(figures[i][round]))
				}
			}
			if slices.Contains(figures[0], incoherent) {
				t.Error("CFS has given stale data")
			}
			median := func(i int) string { return cellOf(slices.Sorted(slices.Values(figures[i]))[len(figures[i])/2]) }
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", m.name, m.unit, median(0), median(1), median(2))
		})
	}
	w.Flush()
	fmt.Printf("\n%s\n", &table)
}

// overNFS serves a file system as ssi does a root, and mounts it for each node, with caches of its own.
func overNFS(t *testing.T, export string) (s subject) {
	base, local := t.TempDir(), netip.MustParseAddr("127.0.0.1")
	testkit.Must(t, os.Mkdir(export+"/nfs", 0o755))
	server, err := nfsd.Start(t.Context(), nfsd.Config{Root: export, Listen: []netip.AddrPort{netip.AddrPortFrom(local, 2049)},
		Clients: base + "/clients", Threads: 8, Lease: 90 * time.Second, Grace: 10 * time.Second,
		Fail: func(err error) { t.Error(err) },
		In: func(f func() error) error {
			return sys.OnThread(func() error { return errors.Join(unix.Unshare(unix.CLONE_FS), f()) })
		}})
	testkit.Must(t, err)
	t.Cleanup(func() { testkit.Must(t, server.Stop()) })
	testkit.Must(t, server.Admit([]netip.Addr{local}))
	point := func(node int) string { return fmt.Sprint(base, "/nfs", node) }
	mount := func(t *testing.T, node int) {
		testkit.Must(t, unix.Mount("127.0.0.1:/", point(node), "nfs", 0,
			"vers=4.2,sec=sys,hard,actimeo=3,nosharecache,addr=127.0.0.1,clientaddr=127.0.0.1"))
	}
	for node := range benchNodes {
		testkit.Must(t, os.Mkdir(point(node), 0o755))
		mount(t, node)
		t.Cleanup(func() { unix.Unmount(point(node), unix.MNT_DETACH) })
		s.dirs[node] = point(node) + "/nfs"
	}
	s.forget = func(t *testing.T, _ string) {
		testkit.Must(t, unix.Unmount(point(1), 0))
		mount(t, 1)
	}
	return s
}
