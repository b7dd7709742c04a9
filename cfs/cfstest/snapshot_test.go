package cfstest_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/backup/pax"
	"ssi/backup/pull"
	"ssi/cfs/cfstest"
	"ssi/cfs/server"
	"ssi/internal/testkit"
)

// The steps of server.SnapshotRequest.
const held, begun = 2, 3

// snapshot is one that a test pulls at its own pace.
type snapshot struct {
	pull.Receiver
	t       *testing.T
	archive bytes.Buffer
	err     error
}

func askSnapshot(t *testing.T, c *cfstest.Cluster, steps int) *snapshot {
	s := &snapshot{t: t}
	if s.Conn, s.err = c.Dial(t.Context(), cfstest.Backup); s.err == nil {
		t.Cleanup(func() { s.Conn.Close() })
		request, _ := json.Marshal(server.SnapshotRequest{Dir: "/", Prefix: "root"})
		_, s.err = s.Conn.Write(request)
	}
	s.pull(steps)
	return s
}

func (s *snapshot) pull(frames int) {
	for ; frames != 0 && s.err == nil; frames-- {
		var b []byte
		s.Ask()
		b, s.err = s.Next()
		s.archive.Write(b)
	}
}

// extract pulls the rest, and returns a directory with all.
func (s *snapshot) extract() (string, error) {
	if s.pull(-1); s.err != io.EOF {
		return "", s.err
	}
	dir := s.t.TempDir() // on its disk, Finish would wait for all that other tests have written
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, ""); err != nil {
		return "", err
	}
	s.t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	target, err := pax.OpenTarget(dir)
	if err != nil {
		return "", err
	}
	defer target.Close()
	for s.archive.Len() > 0 && err == nil {
		err = pax.Read(&s.archive, target.Add)
	}
	return dir + "/root", errors.Join(err, target.Finish())
}

// is compares it with a tree.
func (s *snapshot) is(want []string) error {
	dir, err := s.extract()
	if err != nil {
		return err
	}
	got, err := tree(dir, false)
	got, want = archived(got), archived(want)
	if diff := onlyIn("is ", got, want) + onlyIn("was ", want, got); diff != "" {
		return fmt.Errorf("the snapshot is not what the tree was:%s", diff)
	}
	return err
}

// archived is a tree without its sockets, and without the links of directories, which Btrfs does not count.
func archived(tree []string) (lines []string) {
	socket, dir := regexp.MustCompile(`: mode 14\d{4} `), regexp.MustCompile(`(: mode 4\d{4} .*) links \d+`)
	for _, line := range tree {
		if !socket.MatchString(line) {
			lines = append(lines, dir.ReplaceAllString(line, "$1"))
		}
	}
	return lines
}

func (s *snapshot) fails(text string) {
	s.t.Helper()
	if s.pull(-1); !strings.Contains(s.err.Error(), text) {
		s.t.Errorf("the snapshot says %q, want %q", s.err, text)
	}
}

// ballast makes the first file of an archive, which keeps the server from reading ahead.
func ballast(t *testing.T, dir string) {
	testkit.WriteFile(t, dir+"/0", stamp(make([]byte, 2*pull.MaxData), 0), 0o644)
}

func shellOn(t *testing.T, c *cfstest.Cluster, node int, script string) {
	t.Helper()
	if out, err := c.Command(c.Dir(node), "set -e; "+script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// A snapshot is what a local file system was when it began, whatever the nodes do while it is read.
func TestSnapshotDifferential(t *testing.T) {
	const round = 100
	onEach(t, func(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, _ func(int) error) {
		var s *snapshot
		var want []string
		differential(t, c, seed, steps, func(step int) (err error) {
			if step%round != 0 {
				return nil
			}
			if s != nil {
				if err := errors.Join(c.Try(cfstest.Sync(1), cfstest.Sync(2)), s.is(want)); err != nil {
					return err
				}
			}
			for _, dir := range []string{c.Twin, c.Dir(1)} {
				os.RemoveAll(dir + "/0")
				ballast(t, dir)
			}
			want, err = tree(c.Twin, false)
			s = askSnapshot(t, c, begun)
			return err
		})
	}, 5*round, "ext4", "tmpfs")
}

// It has what was only in the page cache of a client, and what is destroyed before, while and after the server reads
// it; and afterwards it takes no room.
func TestSnapshotKeeps(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{FS: "ext4"})
	ballast(t, c.Dir(1))
	shellOn(t, c, 1, `mkdir -p d/e; for f in cut large mapped punched replaced; do head -c 3000000 /dev/urandom >$f; done
echo small >d/e/f; ln -s f d/e/link; ln d/e/f hard; truncate -s 9M holes; echo end >>holes`)
	f, err := os.OpenFile(c.Dir(2)+"/mapped", os.O_RDWR, 0)
	testkit.Must(t, err)
	page, err := unix.Mmap(int(f.Fd()), 0, 4096, unix.PROT_WRITE, unix.MAP_SHARED)
	testkit.Must(t, err)
	copy(page, "dirty")
	s := askSnapshot(t, c, begun)
	testkit.Must(t, errors.Join(unix.Munmap(page), f.Close()))
	want, err := tree(c.Dir(1), false)
	testkit.Must(t, err)

	s.pull(1)
	shellOn(t, c, 2, `truncate -s 70000 cut; fallocate -p -o 5000 -l 1M punched; mv mapped replaced
for f in 0 holes; do dd if=large of=$f bs=100001 seek=1 conv=notrunc; done; rm -r d hard large; echo new >d`)
	c.Do(cfstest.Sync(2))
	testkit.Eventually(t, "the removed files are gone", func() bool { return c.ServerStatus(1).Orphans == 0 })
	testkit.Must(t, s.is(want))
	shellOn(t, c, 1, fmt.Sprintf("! ls -l /proc/%d/fd/ | grep deleted", c.PID(cfstest.Server)))
}

// Whatever becomes of a snapshot, programs go on, and so does the next one.
func TestSnapshotFaults(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Size: 64 << 20})
	ballast(t, c.Dir(1))
	const write = "echo a >>log; sync log"

	s := askSnapshot(t, c, held)
	askSnapshot(t, c, 1).fails("node 99 is taking a snapshot")
	shellOn(t, c, 1, write)
	s.fails("did not start within 2s")

	for steps := range begun + 2 {
		s = askSnapshot(t, c, steps)
		testkit.Must(t, s.err)
		s.Conn.Close()
		shellOn(t, c, 2, write)
	}

	const fill = "dd if=/dev/zero of=large bs=1M count=40 conv=notrunc,fsync"
	for _, script := range []string{fill, "rm large; " + fill} {
		shellOn(t, c, 1, fill)
		s = askSnapshot(t, c, begun)
		shellOn(t, c, 1, script)
		s.fails("too full")
	}

	for text, end := range map[string]func(int) cfstest.Step{"stopping or moving": cfstest.End, "is lost": cfstest.Kill} {
		s = askSnapshot(t, c, begun)
		c.Do(end(cfstest.Server), cfstest.Run(cfstest.Server))
		s.fails(text)
	}
	want, err := tree(c.Dir(1), false)
	testkit.Must(t, errors.Join(err, askSnapshot(t, c, begun).is(want)))
}
