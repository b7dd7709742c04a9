package cfstest_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

const (
	benchNodes = 4
	treeFiles  = 3000
	deepFile   = "/tree/a0/b0/c0/f0.h"
	bigSize    = 1 << 30
	incoherent = math.MaxFloat64 // for a figure: the other node did not see the change
)

// subject is a file system that is measured, as four nodes have it.
type subject struct {
	*testing.T
	dirs [benchNodes]string
	// forget empties the caches of the second node; those of a server stay. Local ext4 goes to its disk for a file.
	forget func(t *testing.T, file string)
	shrink int // counts and sizes are halved so often
}

// budget is the most that a time may be, or the least for a rate: in the unit of its row, or in times ext4.
type budget struct {
	limit    float64
	relative bool
	when     string
}

// measurement is a row of the table. Units with a slash are rates.
type measurement struct {
	name, unit string
	rounds     int // the median counts
	budgets    []budget
	measure    func(subject) float64
}

func measurements() []measurement {
	is := func(limit float64) []budget { return []budget{{limit: limit}} }
	times := func(limit float64) []budget { return []budget{{limit: limit, relative: true}} }
	return []measurement{
		{"stat, warm", "µs", 9, times(1.2), func(s subject) float64 { return s.stat(deepFile, nil) }},
		{"stat of no file, warm", "µs", 9, times(1.3), func(s subject) float64 { return s.stat(deepFile+"x", unix.ENOENT) }},
		{"open, read 4K, close", "µs", 9, append(is(30), budget{limit: 8, when: " with one writer"}), subject.openRead},
		{"find", "ms", 9, times(1.2), func(s subject) float64 { return s.warm("find tree -size +1M") }},
		{"git status", "ms", 9, times(1.2), func(s subject) float64 { return s.warm("git -C tree status -s") }},
		{"compile C", "ms", 3, times(1.1), func(s subject) float64 { return s.warm("cd src && gcc -O1 -I../tree *.c") }},
		{"create 1K", "files/s", 3, is(8000), func(s subject) float64 { return s.churn(1)[0] }},
		{"unlink", "files/s", 3, is(8000), func(s subject) float64 { return s.churn(1)[1] }},
		{"create 1K, four nodes", "files/s", 3, is(12000), func(s subject) float64 { return s.churn(benchNodes)[0] }},
		{"unlink, four nodes", "files/s", 3, is(12000), func(s subject) float64 { return s.churn(benchNodes)[1] }},
		{"untar", "files/s", 3, is(4000), subject.untar},
		{"write 4K", "writes/s", 3, is(60_000),
			func(s subject) float64 { return float64(s.of(20_000)) / s.write("/small", 0, 4096, 20_000) }},
		{"write 4K in place", "writes/s", 3, is(200_000),
			func(s subject) float64 { return float64(s.of(20_000)) / s.write("/small", 4096*20_000, 4096, 20_000) }},
		{"write 1 GiB", "MB/s", 3, is(500), func(s subject) float64 { return s.big() / s.write("/big", 0, 1<<20, 1<<10) }},
		{"read 1 GiB, cold", "MB/s", 3, is(400), func(s subject) float64 { return s.read(true) }},
		{"read 1 GiB, warm", "MB/s", 3, times(0.8), func(s subject) float64 { return s.read(false) }},
		{"read 1 GiB at the server", "MB/s", 3, times(0.8), subject.readFixed},
		{"stat, cold", "files/s", 3, is(12000), subject.coldStat},
		{"page from writer to writer", "µs", 5, is(300), subject.handOver},
		{"byte just written elsewhere", "µs", 5, is(200), subject.freshByte},
	}
}

func seconds(f func()) float64 {
	begin := time.Now()
	f()
	return time.Since(begin).Seconds()
}

// microseconds is the mean time of f, which is called for a tenth of a second after once for the caches.
func microseconds(f func()) float64 {
	f()
	begin, n := time.Now(), 0
	for ; time.Since(begin) < 100*time.Millisecond; n += 100 {
		for range 100 {
			f()
		}
	}
	return time.Since(begin).Seconds() * 1e6 / float64(n)
}

func (s subject) of(n int) int { return n >> s.shrink }

// big is the MB of the large file.
func (s subject) big() float64 { return float64(s.of(bigSize)) / 1e6 }

func (s subject) must(err error) { testkit.Must(s.T, err) }

func (s subject) shell(script string, input []byte) {
	cmd := exec.CommandContext(s.Context(), "sh", "-ec", `cd "$0"; `+script, s.dirs[0])
	cmd.Stdin, cmd.Env = bytes.NewReader(input), append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null")
	if out, err := cmd.CombinedOutput(); err != nil {
		s.Fatalf("%s: %v: %s", script, err, out)
	}
}

// arrived waits until the server has the changes that a node has made to a file, and so all before: another one looks.
func (s subject) arrived(node int, path string) error {
	return errorOf(os.Stat(s.dirs[(node+1)%benchNodes] + path))
}

func treeFile(i int) string { return fmt.Sprintf("a%d/b%d/c%d/f%d.h", i/600, i/120%5, i/30%4, i) }

func (s subject) treeArchive() []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for i := range s.of(treeFiles) {
		text := fmt.Sprintf("#define N%d %d\n/*%s*/\n", i, i, strings.Repeat(" ", 4096))
		w.WriteHeader(&tar.Header{Name: treeFile(i), Mode: 0o644, Size: int64(len(text)), ModTime: time.Unix(1e9, 0)})
		io.WriteString(w, text)
	}
	w.Close()
	return b.Bytes()
}

// prepare makes a tree in git, and a program that includes some of it.
func (s subject) prepare() {
	s.shell("mkdir tree; cd tree; tar x; git init -q; git add .; "+
		"git -c user.name=n -c user.email=n@example.org -c gc.auto=0 commit -qm tree", s.treeArchive())
	for i := range 10 {
		text := "#include <stdio.h>\n"
		for n := i * 30; n < i*30+30; n++ {
			text += fmt.Sprintf("#include <%s>\nvoid f%d(int n) { while (n--) printf(\"%%d\", n * N%[2]d); }\n", treeFile(n), n)
		}
		testkit.WriteFile(s.T, fmt.Sprintf("%s/src/%d.c", s.dirs[0], i), text, 0o644)
	}
	testkit.WriteFile(s.T, s.dirs[0]+"/src/main.c", "int main(void) { return 0; }\n", 0o644)
}

func (s subject) stat(path string, want error) float64 {
	path = s.dirs[0] + path
	var st unix.Stat_t
	return microseconds(func() {
		if err := unix.Stat(path, &st); err != want {
			s.Fatalf("stat %s: %v", path, err)
		}
	})
}

func (s subject) open(path string, flags int) int {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o644)
	s.must(err)
	return fd
}

func (s subject) openRead() float64 {
	path, buf := s.dirs[0]+deepFile, make([]byte, 4096)
	return microseconds(func() {
		fd := s.open(path, unix.O_RDONLY)
		s.must(errorOf(unix.Read(fd, buf)))
		s.must(unix.Close(fd))
	})
}

// warm is the milliseconds of a script that has run before.
func (s subject) warm(script string) float64 {
	s.shell(script, nil)
	return 1e3 * seconds(func() { s.shell(script, nil) })
}

// churn is how many files are created and then removed in a second, by nodes that have a directory each.
func (s subject) churn(nodes int) (rates [2]float64) {
	files := s.of(6000)
	text := make([]byte, 1024)
	create := func(path string) error {
		fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o644)
		if err != nil {
			return err
		}
		return errors.Join(errorOf(unix.Write(fd, text)), unix.Close(fd))
	}
	for node := range nodes {
		s.must(os.MkdirAll(fmt.Sprint(s.dirs[node], "/churn", node), 0o755))
	}
	for phase, do := range []func(string) error{create, unix.Unlink} {
		errs := make([]error, nodes)
		var all sync.WaitGroup
		rates[phase] = float64(files) / seconds(func() {
			for node := range nodes {
				all.Go(func() {
					dir := fmt.Sprint("/churn", node)
					for i := 0; i < files/nodes && errs[node] == nil; i++ {
						errs[node] = do(fmt.Sprint(s.dirs[node], dir, "/", i))
					}
					errs[node] = errors.Join(errs[node], s.arrived(node, dir))
				})
			}
			all.Wait()
		})
		s.must(errors.Join(errs...))
	}
	return rates
}

func (s subject) untar() float64 {
	archive := s.treeArchive()
	s.shell("rm -rf untar; mkdir untar", nil)
	s.must(s.arrived(0, "/untar"))
	return float64(s.of(treeFiles)) / seconds(func() {
		s.shell("tar -C untar -x", archive)
		s.must(s.arrived(0, "/untar/"+treeFile(s.of(treeFiles)-1)))
	})
}

// write is the seconds that it takes to write a file that is a hole of some bytes.
func (s subject) write(path string, hole, size, count int) float64 {
	buf := stamp(make([]byte, size), 1)
	fd := s.open(s.dirs[0]+path, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC)
	s.must(errors.Join(unix.Ftruncate(fd, int64(s.of(hole))), unix.Fsync(fd)))
	s.must(unix.Close(fd)) // ext4 writes out at its close what follows a truncation
	fd = s.open(s.dirs[0]+path, unix.O_WRONLY)
	return seconds(func() {
		for range s.of(count) {
			if n, err := unix.Write(fd, buf); n != size {
				s.Fatalf("write: %d bytes: %v", n, err)
			}
		}
		s.must(unix.Close(fd))
		s.must(s.arrived(0, path))
	})
}

func (s subject) makeBig() {
	if info, err := os.Stat(s.dirs[0] + "/big"); err != nil || info.Size() != int64(s.of(bigSize)) {
		s.write("/big", 0, 1<<20, 1<<10)
	}
}

// readBig is the MB/s of a node.
func (s subject) readBig(node int) float64 {
	buf := make([]byte, 1<<20)
	return s.big() / seconds(func() {
		fd, total := s.open(s.dirs[node]+"/big", unix.O_RDONLY), 0
		defer unix.Close(fd)
		for total < s.of(bigSize) {
			n, err := unix.Read(fd, buf)
			if total += n; n <= 0 {
				s.Fatalf("read after %d bytes: %v", total, err)
			}
		}
	})
}

func (s subject) read(cold bool) float64 {
	if s.makeBig(); cold {
		s.forget(s.T, "/big")
	} else {
		s.readBig(1)
	}
	return s.readBig(1)
}

// readFixed reads a file that nobody may write, on the server's node.
func (s subject) readFixed() float64 {
	s.makeBig()
	s.must(errors.Join(os.Chmod(s.dirs[0]+"/big", 0o444), s.arrived(0, "/big")))
	defer func() { s.must(os.Chmod(s.dirs[0]+"/big", 0o644)) }()
	s.readBig(0)
	return s.readBig(0)
}

// coldStat goes by names that it knows, without listing.
func (s subject) coldStat() float64 {
	s.forget(s.T, deepFile)
	var st unix.Stat_t
	return float64(s.of(treeFiles)) / seconds(func() {
		for i := range s.of(treeFiles) {
			s.must(unix.Stat(s.dirs[1]+"/tree/"+treeFile(i), &st))
		}
	})
}

// shared opens a new file of one page on two nodes.
func (s subject) shared(name string) (fds [2]int) {
	testkit.WriteFile(s.T, s.dirs[0]+name, make([]byte, 4096), 0o644)
	for node := range fds {
		fds[node] = s.open(s.dirs[node]+name, unix.O_RDWR)
	}
	return fds
}

func (s subject) handOver() float64 {
	var pages [][]byte
	for _, fd := range s.shared("/page") {
		defer unix.Close(fd)
		b, err := unix.Mmap(fd, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		s.must(err)
		defer unix.Munmap(b)
		pages = append(pages, b)
	}
	turn, stale := 0, false
	took := microseconds(func() {
		b := pages[turn%2]
		b[1+turn%2] = 1 // a write comes first, as with a lock
		stale = stale || b[0] != byte(turn)
		turn++
		b[0] = byte(turn)
	})
	if stale {
		return incoherent
	}
	return took
}

// freshByte times only the read.
func (s subject) freshByte() float64 {
	const rounds = 500
	fds, took, b := s.shared("/byte"), 0.0, []byte{0}
	defer unix.Close(fds[0])
	defer unix.Close(fds[1])
	for i := range rounds {
		s.must(errorOf(unix.Pwrite(fds[0], []byte{byte(i)}, 0)))
		if took += seconds(func() { s.must(errorOf(unix.Pread(fds[1], b, 0))) }); b[0] != byte(i) {
			return incoherent
		}
	}
	return took * 1e6 / rounds
}

// serverMemory is by how many bytes the resident memory of a server grows for each inode that a client caches.
func serverMemory(t *testing.T) float64 {
	const files = 100_000
	c := cfstest.Start(t, cfstest.Options{Nodes: 1, TLS: true, Direct: true, Patience: time.Hour})
	resident := func() (kib int) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.PID(cfstest.Server)))
		_, rest, _ := strings.Cut(string(text), "RssAnon:")
		testkit.Must(t, errors.Join(err, errorOf(fmt.Sscan(rest, &kib))))
		return kib
	}
	for i := range files {
		testkit.WriteFile(t, fmt.Sprint(c.Export, "/", i/100, "/", i), "", 0o644)
	}
	before := resident()
	if out, err := c.Command(c.Dir(1), "find . -size +1M").CombinedOutput(); err != nil {
		t.Fatalf("find: %v: %s", err, out)
	}
	return float64(resident()-before) * 1024 / float64(c.ServerStatus(1).Inodes)
}

func cellOf(v float64) string {
	switch {
	case v == incoherent:
		return "stale"
	case v < 100:
		return fmt.Sprintf("%.3g", v)
	}
	return fmt.Sprintf("%.0f", v)
}

// judge is the rest of a row: the budgets with what became of them, and whether CFS is ahead of sshfs.
func (m measurement) judge(ext4, cfs, sshfs float64) string {
	sign, within := "≤", func(limit float64) bool { return cfs <= limit }
	if strings.Contains(m.unit, "/") {
		sign, within = "≥", func(limit float64) bool { return cfs >= limit }
	}
	var verdicts []string
	for _, b := range m.budgets {
		text := fmt.Sprint(sign, " ", b.limit, b.when)
		if b.relative {
			text, b.limit = fmt.Sprintf("%s× ext4, is %.2f×", text, cfs/ext4), b.limit*ext4
		}
		verdicts = append(verdicts, text+map[bool]string{true: ": met", false: ": MISSED"}[within(b.limit)])
	}
	return map[bool]string{true: "yes", false: "NO"}[within(sshfs)] + "\t" + strings.Join(verdicts, "; ")
}

// subjectsOf is the twin of a cluster, and the cluster.
func subjectsOf(t *testing.T, c *cfstest.Cluster) (ext4, cfs subject) {
	ext4 = subject{forget: func(t *testing.T, file string) {
		f, err := os.Open(c.Twin + "/here" + file)
		testkit.Must(t, err)
		testkit.Must(t, errors.Join(unix.Syncfs(int(f.Fd())), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close(),
			unix.Mount("", c.Twin, "", unix.MS_REMOUNT, ""))) // which drops its names
	}}
	cfs = subject{forget: func(t *testing.T, _ string) {
		testkit.Must(t, c.Try(cfstest.Sync(1), cfstest.Leave(2), cfstest.Run(2)))
		testkit.Must(t, errorOf(os.Stat(c.Dir(2)))) // it has connected
	}}
	testkit.Must(t, errors.Join(os.Mkdir(c.Twin+"/here", 0o755), os.Mkdir(c.Dir(1)+"/here", 0o755)))
	for node := range benchNodes {
		ext4.dirs[node], cfs.dirs[node] = c.Twin+"/here", c.Dir(node+1)+"/here"
	}
	return ext4, cfs
}

// TestTimes prints the table of make bench AREA=cfs. The subjects take turns, so that a noisy moment hits all alike.
func TestTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; make bench AREA=cfs runs it")
	}
	c := cfstest.Start(t, cfstest.Options{Nodes: benchNodes, FS: "ext4", Size: 4 << 30, Twin: true, TLS: true,
		Direct: true, Beside: true, Patience: time.Hour})
	ext4, cfs := subjectsOf(t, c)
	subjects := []subject{ext4, cfs, overSSH(t, c.Twin+"/ssh")}
	for _, s := range subjects {
		s.T = t
		s.prepare()
	}
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\t\text4\tCFS\tsshfs\tahead\tbudget")
	for _, m := range measurements() {
		t.Run(m.name, func(t *testing.T) {
			var figures [3][]float64
			for round := range m.rounds {
				for i, s := range subjects {
					if s.T = t; round == 0 || m.rounds > 3 || i < 2 { // sshfs needs long for the long ones
						figures[i] = append(figures[i], m.measure(s))
					}
				}
			}
			if slices.Contains(figures[1], incoherent) {
				t.Error("CFS has given stale data")
			}
			local, ours, peer := median(figures[0]), median(figures[1]), median(figures[2])
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", m.name, m.unit, cellOf(local), cellOf(ours),
				cellOf(peer), m.judge(local, ours, peer))
		})
	}
	t.Run("memory", func(t *testing.T) {
		each := serverMemory(t)
		_, verdict, _ := strings.Cut(measurement{budgets: []budget{{limit: 1024}}}.judge(0, each, 0), "\t")
		fmt.Fprintf(w, "server memory for an inode\tbytes\t\t%s\t\t\t%s\n", cellOf(each), verdict)
	})
	w.Flush()
	fmt.Printf("\n%s\nMedians. All disks are in memory; CFS goes by TLS and sshfs by SSH, over loopback. Changes count when\n"+
		"another node has them. Cold is a client without caches.\n\n", &table)
}
